//! Lists: filtered by name, sorted, cut into pages, and reduced to columns; as the query asks.
//!
//! Things are rendered as late as can be: only those of the page are, when the order and the filter ask for fields that can be
//! told without the others; and each when the client is about to take it.

use std::cmp::Ordering;
use std::sync::Arc;

use serde_json::{Map, Value, json};
use tokio::sync::Semaphore;

use crate::model::expression::{self, MEMORY_MAX};

use super::answer::{Answer, Failure};
use super::call::{Call, Query};
use super::conditions::Conditions;
use super::lazy_json::LazyJson;
use super::turns::InTurn;

const PAGE_SIZE_DEFAULT: u64 = 100;
const PAGE_SIZE_MAX: u64 = 500;
/// Columns that a list may be asked for: each is work for each of its things.
const COLUMNS_MAX: usize = 256;
/// Bytes of a text that count for its place in the order: as many as a name has.
const KEY_MAX: usize = 255;
/// Work for filters and orders after which others get their turn; to look at a thing is 1, to render it [`RENDERING`].
const WORK_MAX: usize = 2048;
const RENDERING: usize = 64;
/// Large regular expressions take turns, those of all users: each is kept while other requests go on.
static LARGE_FILTERS: Semaphore = Semaphore::const_new(2);

/// A page that was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Page {
    number: u64,
    size: u64,
}

/// A list of things that are in their default order.
pub(crate) struct Listing<T> {
    pub items: Vec<T>,
    /// The name that a filter looks at.
    pub name: fn(&T) -> &str,
}

impl<T: Send + Sync + 'static> Listing<T> {
    /// The list as the query wants it, as JSON.
    pub(crate) async fn answer(
        self,
        query: &Query,
        render: impl Fn(&T) -> Value + Send + Sync + 'static,
    ) -> Result<Answer, Failure> {
        let render = Arc::new(render);
        let plain = Arc::clone(&render);
        self.answer_by(query, &|_, _| None, &*plain, move |item| render(item)).await
    }

    /// The same, for things of which there are many. `field` tells one field, where that is cheaper than `plain`, which tells all
    /// but those that are dear, such as samples; by them nothing is sorted or filtered.
    pub(crate) async fn answer_by(
        self,
        query: &Query,
        field: &(dyn Fn(&T, &str) -> Option<Value> + Sync),
        plain: &(dyn Fn(&T) -> Value + Sync),
        render: impl Fn(&T) -> Value + Send + 'static,
    ) -> Result<Answer, Failure> {
        let Self { items, name } = self;
        let (page, columns) = (page_of(query)?, Columns::of(query)?);
        let things = Things {
            count: items.len(),
            name: &|at| name(&items[at]),
            field: &|at, path| field(&items[at], path),
            plain: &|at| plain(&items[at]),
        };
        let (total, chosen) = (items.len(), things.choose(query, page).await?);
        let filtered = chosen.len();
        let shown = chosen[range_of(page, filtered)?].to_vec();
        let counts = [total, filtered, shown.len()];
        let shown: Box<dyn Iterator<Item = Value> + Send> =
            Box::new(shown.into_iter().map(move |at| columns.reduce(render(&items[at]))));
        Ok(finish(page, counts, LazyJson::array(shown)))
    }
}

impl InTurn {
    /// A list of things that have no name.
    pub(super) async fn list<T: Send + Sync + 'static>(
        &self,
        items: Vec<T>,
        render: fn(&T, &Call) -> Value,
    ) -> Result<Answer, Failure> {
        let later = self.clone();
        Listing { items, name: |_| "" }.answer(&self.query, move |item| render(item, &later)).await
    }
}

/// What filters and orders ask of the things of a list, by their places in it.
struct Things<'a> {
    count: usize,
    name: &'a (dyn Fn(usize) -> &'a str + Sync),
    field: &'a (dyn Fn(usize, &str) -> Option<Value> + Sync),
    plain: &'a (dyn Fn(usize) -> Value + Sync),
}

impl Things<'_> {
    /// Those that fit, in their order. Filters act on pages only.
    async fn choose(&self, query: &Query, page: Option<Page>) -> Result<Vec<usize>, Failure> {
        let name = query.get("name").filter(|name| page.is_some() && !name.is_empty());
        let pattern = name.filter(|_| query.is_true("use_regex"));
        let is_large = pattern.is_some_and(expression::is_large);
        let _turn = if is_large { LARGE_FILTERS.acquire().await.ok() } else { None };
        let filter = name.map(|name| Filter::of(name, query)).transpose()?;
        let conditions = query.get("where").and(page).map(|_| Conditions::of(query));
        let sort = query.get("sort").filter(|sort| !sort.is_empty());
        let (mut chosen, mut keyed, mut work) = (Vec::new(), Vec::new(), 0);
        for at in 0..self.count {
            if work >= WORK_MAX {
                work = 0;
                tokio::task::yield_now().await;
            }
            let (name, field) = ((self.name)(at), |path: &str| (self.field)(at, path));
            work += if matches!(filter, Some(Filter::Regex(_))) { RENDERING } else { 1 };
            let mut plain = || {
                work += RENDERING;
                (self.plain)(at)
            };
            if filter.as_ref().is_some_and(|filter| !filter.matches(name))
                || conditions.as_ref().is_some_and(|conditions| !conditions.fit(name, field, &mut plain))
            {
                continue;
            }
            match sort {
                Some(sort) => keyed.push((Key::of(field(sort).or_else(|| at_path(&plain(), sort).cloned())), at)),
                None => chosen.push(at),
            }
        }
        keyed.sort_by(|(one, _), (other, _)| one.compare(other));
        chosen.extend(keyed.into_iter().map(|(_, at)| at));
        if query.is_true("sort_reverse") {
            chosen.reverse();
        }
        Ok(chosen)
    }
}

/// A list of JSON objects as the query wants it: for what clients cannot make many of.
pub(crate) async fn answer(items: Vec<Value>, query: &Query) -> Result<Answer, Failure> {
    Listing { items, name: name_of }.answer(query, Value::clone).await
}

fn name_of(item: &Value) -> &str {
    item.get("name").and_then(Value::as_str).unwrap_or_default()
}

/// One object, reduced to the columns that the query asks for.
#[must_use]
pub(crate) fn one(item: Value, query: &Query) -> Answer {
    Columns::of(query).map_or_else(Failure::into_answer, |columns| Answer::json(columns.reduce(item)))
}

/// The same with a list in it, under a name.
pub(crate) fn one_with(
    item: Map<String, Value>,
    (name, list): (&str, impl Iterator<Item = Value> + Send + 'static),
    query: &Query,
) -> Result<Answer, Failure> {
    let columns = Columns::of(query)?;
    let Value::Object(item) = columns.reduce(Value::Object(item)) else { unreachable!("it stays an object") };
    let list = columns.within(name).map(|columns| (name, LazyJson::array(list.map(move |item| columns.reduce(item)))));
    Ok(Answer::lazy(LazyJson::object(item, list.into_iter().collect())))
}

fn finish(page: Option<Page>, [total, filtered, shown]: [usize; 3], items: LazyJson) -> Answer {
    let Some(page) = page else { return Answer::lazy(items) };
    let Value::Object(fields) = json!({
        "filtered_count": filtered,
        "item_count": shown,
        "items": null,
        "page": page.number,
        "page_count": (filtered as u64).div_ceil(page.size),
        "page_size": page.size,
        "total_count": total,
    }) else {
        unreachable!("it is an object")
    };
    Answer::lazy(LazyJson::object(fields, vec![("items", items)]))
}

fn page_of(query: &Query) -> Result<Option<Page>, Failure> {
    let Some(number) = query.get("page") else { return Ok(None) };
    let invalid = || Failure::bad_request("Pagination parameters are invalid");
    let number: i64 = number.parse().map_err(|_| invalid())?;
    let size: Option<i64> = query.get("page_size").map(str::parse).transpose().map_err(|_| invalid())?;
    let refuse = || {
        let size = size.map_or_else(|| "undefined".to_owned(), |size| size.to_string());
        let reason = format!("Invalid pagination parameters: page number {number}, page size {size}");
        Failure::refused("invalid_pagination_parameters", reason)
    };
    let number = u64::try_from(number).ok().filter(|number| *number > 0).ok_or_else(refuse)?;
    let size = match size {
        None => PAGE_SIZE_DEFAULT,
        Some(size) => u64::try_from(size).ok().filter(|size| (1..=PAGE_SIZE_MAX).contains(size)).ok_or_else(refuse)?,
    };
    Ok(Some(Page { number, size }))
}

fn range_of(page: Option<Page>, length: usize) -> Result<std::ops::Range<usize>, Failure> {
    let Some(Page { number, size }) = page else { return Ok(0..length) };
    let start = usize::try_from((number - 1).saturating_mul(size)).unwrap_or(usize::MAX);
    if start > 0 && start >= length {
        let reason = format!("Page out of range, page: {number} page size: {size}, len: {length}");
        return Err(Failure::refused("page_out_of_range", reason));
    }
    Ok(start..length.min(start + usize::try_from(size).unwrap_or(usize::MAX)))
}

/// What a name has to be like.
enum Filter {
    /// In lower case.
    Contains(String),
    Regex(Box<fancy_regex::Regex>),
    Nothing,
}

impl Filter {
    fn of(name: &str, query: &Query) -> Result<Self, Failure> {
        if !query.is_true("use_regex") {
            return Ok(Self::Contains(name.to_lowercase()));
        }
        match expression::filter(&format!("(?i){name}"), &mut { MEMORY_MAX }) {
            Ok(regex) => Ok(Self::Regex(Box::new(regex))),
            Err(fault) if fault.is_of_cost() => Err(Failure::bad_request(format!("name: {}", fault.reason))),
            // It may be half typed.
            Err(_) => Ok(Self::Nothing),
        }
    }

    fn matches(&self, name: &str) -> bool {
        match self {
            Self::Contains(part) => name.to_lowercase().contains(part.as_str()),
            Self::Regex(regex) => regex.is_match(name).unwrap_or(false),
            Self::Nothing => false,
        }
    }
}

/// The columns that are asked for: dotted paths; none means all.
struct Columns(Vec<Vec<String>>);

impl Columns {
    fn of(query: &Query) -> Result<Self, Failure> {
        let columns = query.get("columns").unwrap_or_default();
        let mut seen = std::collections::HashSet::new();
        let paths: Vec<&str> = columns.split(',').filter(|path| !path.is_empty() && seen.insert(*path)).collect();
        if paths.len() > COLUMNS_MAX {
            return Err(Failure::bad_request(format!("more than {COLUMNS_MAX} columns are asked for")));
        }
        Ok(Self(paths.iter().map(|path| path.split('.').map(str::to_owned).collect()).collect()))
    }

    /// Those of what is under a name; none if nothing of that is asked for.
    fn within(&self, name: &str) -> Option<Self> {
        let paths: Vec<_> = self.0.iter().filter(|path| path[0] == name).map(|path| path[1..].to_vec()).collect();
        if self.0.is_empty() || paths.iter().any(Vec::is_empty) {
            return Some(Self(Vec::new()));
        }
        (!paths.is_empty()).then_some(Self(paths))
    }

    fn reduce(&self, item: Value) -> Value {
        if self.0.is_empty() {
            return item;
        }
        let mut reduced = Map::new();
        for path in &self.0 {
            copy_path(&item, path, &mut reduced);
        }
        Value::Object(reduced)
    }
}

fn copy_path(from: &Value, path: &[String], into: &mut Map<String, Value>) {
    let Some((first, rest)) = path.split_first() else { return };
    let Some(value) = from.get(first) else { return };
    if rest.is_empty() {
        into.insert(first.clone(), value.clone());
        return;
    }
    let empty = || Value::Object(Map::new());
    let inner = into
        .entry(first.clone())
        .or_insert_with(|| value.as_array().map_or_else(empty, |items| items.iter().map(|_| empty()).collect()));
    match (value, inner) {
        // The path goes on in each of its items.
        (Value::Array(items), Value::Array(inner)) => {
            let pairs = items.iter().zip(inner).filter_map(|(item, inner)| Some((item, inner.as_object_mut()?)));
            pairs.for_each(|(item, inner)| copy_path(item, rest, inner));
        }
        (_, inner) => inner.as_object_mut().into_iter().for_each(|inner| copy_path(value, rest, inner)),
    }
}

/// What a list is sorted by. Missing values count as 0; numbers come before texts.
enum Key {
    Number(f64),
    Text(Box<[u8]>),
}

impl Key {
    fn of(value: Option<Value>) -> Self {
        let text = match value.unwrap_or_default() {
            Value::Null => return Self::Number(0.0),
            Value::Bool(value) => return Self::Number(u8::from(value).into()),
            Value::Number(number) => return Self::Number(number.as_f64().unwrap_or_default()),
            Value::String(text) => text,
            other @ (Value::Array(_) | Value::Object(_)) => other.to_string(),
        };
        Self::Text(text.as_bytes()[..text.len().min(KEY_MAX)].into())
    }

    fn compare(&self, other: &Self) -> Ordering {
        match (self, other) {
            (Self::Number(one), Self::Number(other)) => one.total_cmp(other),
            (Self::Number(_), Self::Text(_)) => Ordering::Less,
            (Self::Text(_), Self::Number(_)) => Ordering::Greater,
            (Self::Text(one), Self::Text(other)) => one.cmp(other),
        }
    }
}

fn at_path<'a>(item: &'a Value, path: &str) -> Option<&'a Value> {
    path.split('.').try_fold(item, |value, key| value.get(key))
}

#[cfg(test)]
mod tests {
    use super::super::answer::Content;
    use super::*;

    fn listed(query: &str) -> Result<Value, String> {
        let items = (1..=250).map(|n| json!({"name": format!("q{n:03}"), "n": n, "deep": {"x": 250 - n}})).collect();
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        told(runtime.block_on(answer(items, &Query::parse(query))))
    }

    fn told(answer: Result<Answer, Failure>) -> Result<Value, String> {
        match answer {
            Ok(Answer { content: Content::LazyJson(json), .. }) => {
                Ok(serde_json::from_slice(&json.flatten().collect::<Vec<_>>()).unwrap())
            }
            Ok(other) => panic!("{other:?}"),
            Err(failure) => match failure.into_answer().content {
                Content::Json(value) => Err(value["reason"].as_str().unwrap_or_default().to_owned()),
                other => panic!("{other:?}"),
            },
        }
    }

    #[test]
    fn pages_and_filters_count_as_rabbitmq_does() {
        assert_eq!(listed("").unwrap().as_array().unwrap().len(), 250);
        let page = listed("page=2&page_size=100&pagination=true").unwrap();
        assert_eq!(page["items"][0]["name"], "q101");
        let counts = ["total_count", "filtered_count", "item_count", "page_count"].map(|key| page[key].clone());
        assert_eq!(counts, [250, 250, 100, 3].map(Value::from));
        let page = listed("page=1&name=Q24").unwrap();
        assert_eq!((&page["filtered_count"], &page["total_count"]), (&10.into(), &250.into()));
        assert_eq!(listed("page=1&name=^q.*9$&use_regex=true").unwrap()["filtered_count"], 25);
        assert_eq!(listed("page=1&name=(&use_regex=true").unwrap()["filtered_count"], 0);
        assert_eq!(listed("name=q24").unwrap().as_array().unwrap().len(), 250, "filters act on pages only");
        assert_eq!(listed("page=1&name=none").unwrap()["page_count"], 0);
        assert_eq!(listed("page=1&where=q2+n>240+deep.x<5").unwrap()["filtered_count"], 5);
    }

    #[test]
    fn wrong_pages_are_refused_in_rabbitmqs_words() {
        assert_eq!(listed("page=abc").unwrap_err(), "Pagination parameters are invalid");
        let text = "Invalid pagination parameters: page number 0, page size undefined";
        assert_eq!(listed("page=0").unwrap_err(), text);
        let text = "Invalid pagination parameters: page number 1, page size 501";
        assert_eq!(listed("page=1&page_size=501").unwrap_err(), text);
        let text = "Page out of range, page: 99 page size: 10, len: 250";
        assert_eq!(listed("page=99&page_size=10").unwrap_err(), text);
    }

    #[test]
    fn a_column_goes_through_a_list() {
        let item = json!({"links": [{"a": 1, "b": {"c": 2, "d": 3}}, {"a": 4, "e": 5}], "other": 6});
        let reduced = Columns::of(&Query::parse("columns=links.a,links.b.c")).unwrap().reduce(item);
        assert_eq!(reduced, json!({"links": [{"a": 1, "b": {"c": 2}}, {"a": 4}]}));
    }

    #[test]
    fn a_list_that_comes_later_has_the_same_columns() {
        let inner = json!({"a": 1, "b": {"c": 2, "d": 3}});
        for columns in ["", "other", "list", "list.a,other", "list.b.c,list.none", "list.a,list", "lis"] {
            let (query, item) =
                (Query::parse(&format!("columns={columns}")), Map::from_iter([("other".into(), 6.into())]));
            let expected = Columns::of(&query).unwrap().reduce(json!({"other": 6, "list": [inner]}));
            assert_eq!(
                told(one_with(item, ("list", std::iter::once(inner.clone())), &query)),
                Ok(expected),
                "{columns}"
            );
        }
    }

    #[test]
    fn columns_are_few() {
        let of = |count: usize| listed(&(0..count).fold("columns=0".to_owned(), |text, at| format!("{text},{at}")));
        assert!(of(COLUMNS_MAX).is_ok());
        assert_eq!(of(COLUMNS_MAX + 1).unwrap_err(), "more than 256 columns are asked for");
    }

    #[test]
    fn lists_are_sorted_by_any_column_and_reduced_to_some() {
        let sorted = listed("sort=deep.x&columns=name,deep.x,bogus").unwrap();
        assert_eq!(sorted[0], json!({"name": "q250", "deep": {"x": 0}}));
        assert_eq!(listed("sort=n&sort_reverse=true&page=1&page_size=1").unwrap()["items"][0]["n"], 250);
        assert_eq!(listed("sort=bogus").unwrap()[0]["name"], "q001", "unknown columns keep the order");
    }
}
