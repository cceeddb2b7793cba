//! An import that was read and checked as a whole, before anything of it is applied: what is to be made or changed, and what
//! is left out, because this broker does not have it or because of what it hangs on.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use crate::broker::policy::{Policy, PolicyKind, is_policy_key};
use crate::broker::{Broker, HashAlgorithm, Topology, check_binding, check_exchange_arguments, cost, is_predeclared};
use crate::model::entity::{ArgumentError, Binding, Destination, ExchangeKind, QueueType, check_queue_arguments};
use crate::model::names::{ExchangeName, QueueName, RoutingKey, UserName, VhostName};
use crate::model::request::BindingRequest;
use crate::model::table::{FieldTable, FieldValue};
use crate::model::vhost::VhostLimits;

use super::super::Management;
use super::super::answer::Failure;
use super::super::call::map_of;
use super::super::endpoints::users::Wanted;
use super::super::endpoints::{exchanges, limits, parameters, permissions, queues, vhosts};
use super::super::fields::{arguments_of, optional_text};
use super::super::passwords::PasswordRules;
use super::document::{objects, text};
use super::export::limits_of;
use super::fault;
use super::item::{self, Item, View, end_of, shown};
use super::mismatch::{policy_remark, take_foreign_arguments};
use super::report::{Outcome, Remark};

/// What is there besides the document.
pub(super) struct Ground<'a> {
    pub(super) topology: &'a Topology,
    pub(super) passwords: &'a PasswordRules,
    pub(super) default_queue_type: &'static str,
    pub(super) others: Others,
    /// Whether too many queues for a vhost are a fault of the whole document. Otherwise those are refused that find no room.
    pub(super) is_all_or_nothing: bool,
}

/// What of vhosts and users that neither the document nor the topology has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Others {
    /// They are missing.
    Missing,
    /// They may be there: nobody knows the broker yet.
    Assumed,
}

impl<'a> Ground<'a> {
    pub(super) fn of(management: &'a Management, topology: &'a Topology) -> Self {
        let settings = &management.settings;
        Self {
            topology,
            passwords: &settings.passwords,
            default_queue_type: settings.default_queue_type,
            others: Others::Missing,
            is_all_or_nothing: true,
        }
    }
}

/// Components of runtime parameters that RabbitMQ has and this version does not.
const MISSING_COMPONENTS: [&str; 3] = ["shovel", "federation-upstream", "federation-upstream-set"];

/// See the module's documentation.
#[derive(Default)]
pub(super) struct Plan {
    /// In the order in which they are applied.
    pub(super) items: Vec<Item>,
    /// What is known of others already: by kind and name.
    pub(super) settled: Vec<(&'static str, String, Outcome)>,
    /// Parts of definitions that are left out.
    pub(super) parts: Vec<(&'static str, Remark)>,
    /// By kind and [`Item::key`].
    seen: BTreeMap<(&'static str, String), Seen>,
    /// The exchanges that are to be there, and of which kind.
    exchanges: BTreeMap<(VhostName, ExchangeName), ExchangeKind>,
    /// The kinds of those that bindings begin at.
    sources: BTreeMap<(VhostName, ExchangeName), ExchangeKind>,
    queues: BTreeSet<(VhostName, QueueName)>,
    /// Names of exchanges and queues that were left out.
    left_out: BTreeSet<(VhostName, &'static str, String)>,
    /// What is wrong, in the order in which it is read.
    faults: Vec<Failure>,
    /// Vhosts and users that the document has, be something wrong with them: it may speak of them.
    named: BTreeSet<(&'static str, String)>,
}

/// The place of a definition among the items, and what the document says of it.
type Seen = (usize, Map<String, Value>);

/// Keys of policies that RabbitMQ has, or had, and that mean nothing here.
fn is_foreign_key(key: &str) -> bool {
    key.starts_with("ha-") || key.starts_with("federation-") || key == "queue-master-locator"
}

/// Has a policy that lost its `foreign` keys apply to the queues that it did, and hide lower ones from them: else limits would drop
/// messages that RabbitMQ keeps. Keys without any effect see to that. Returns the end of a sentence that says so.
fn keep_reach(
    kind: PolicyKind,
    foreign: &[String],
    policy: &mut Map<String, Value>,
    definition: &mut Map<String, Value>,
) -> String {
    let is_classic = foreign.iter().any(|key| key.starts_with("ha-") || key == "queue-master-locator");
    let is_wide =
        matches!(policy.get("apply-to").and_then(Value::as_str), None | Some("all" | "queues" | "classic_queues"));
    let mut told = String::new();
    if is_classic && kind == PolicyKind::Regular {
        // Not by `apply-to`: exchanges would lose it.
        definition.entry("queue-mode").or_insert_with(|| "default".into());
        told += "; 'queue-mode' keeps it from other queues than classic ones";
    } else if is_classic && is_wide {
        policy.insert("apply-to".into(), "classic_queues".into());
        told += "; 'apply-to' keeps it from other queues than classic ones";
    } else if is_classic {
        // It has hidden nothing.
        return told;
    }
    if definition.is_empty() && !foreign.is_empty() {
        definition.insert("queue-version".into(), 2.into());
        told += "; with 'queue-version' it still hides policies of a lower priority";
    }
    told
}

impl Plan {
    /// Reads a document, for all vhosts or for one.
    ///
    /// # Errors
    /// The first thing that is wrong with it, with all of them as its explanation: then nothing of it is applied.
    pub(super) fn make(
        ground: &Ground<'_>,
        document: &Map<String, Value>,
        only: Option<&VhostName>,
    ) -> Result<Self, Failure> {
        let mut plan = Self::default();
        plan.read(ground, document, only);
        let mut faults = std::mem::take(&mut plan.faults);
        if faults.is_empty() {
            return Ok(plan);
        }
        let explanation = match fault::of_one_vhost(document).filter(|_| only.is_none()) {
            Some(explanation) => explanation,
            None => fault::listed(faults.iter().map(Failure::explanation)),
        };
        Err(faults.swap_remove(0).explained(explanation))
    }

    fn read(&mut self, ground: &Ground<'_>, document: &Map<String, Value>, only: Option<&VhostName>) {
        let plan = self;
        if only.is_none() {
            plan.read_vhosts(ground, document);
            plan.read_users(ground, document);
        }
        let vhosts = plan.items.iter().filter_map(|item| {
            let Item::Vhost(name, metadata, limits) = item else { return None };
            let limit = limits.as_ref().map(|limits| limits.get("max-queues").and_then(Value::as_u64));
            Some((name.clone(), Announced { default_queue_type: metadata.default_queue_type, max_queues: limit }))
        });
        let mut scope = Scope { ground, only, announced: vhosts.collect() };
        for (_, name) in plan.named.iter().filter(|(kind, _)| *kind == "vhosts") {
            scope.announced.entry(VhostName::new(name)).or_default();
        }
        if let Some(vhost) = only {
            plan.note_default_type(document, vhost, &scope);
        } else {
            plan.read_permissions(document, &scope);
            plan.read_globals(document);
        }
        plan.read_policies(document, &scope);
        plan.read_parameters(document, &mut scope);
        plan.read_exchanges(document, &scope);
        if only.is_none() {
            plan.read_topic_permissions(document, &scope);
        }
        plan.read_queues(document, &scope);
        if ground.is_all_or_nothing {
            let limits = plan.check_queue_limits(&scope);
            plan.faults.extend(limits.err());
        }
        plan.read_bindings(document, &scope);
        plan.note_policies_without_queues(ground);
    }

    /// Whether memory and limits allow all that is new: half an import would leave queues without their bindings.
    ///
    /// # Errors
    /// How much it needs, and the limit.
    pub(super) fn check_room(&self, broker: &Broker, now: &View) -> Result<(), Failure> {
        self.check_room_for_parameters(broker, now)?;
        let (topology, mut costs, mut counts) = (broker.topology(), BTreeMap::new(), BTreeMap::new());
        for item in self.items.iter().filter(|item| item.current(now).is_none()) {
            let (vhost, cost) = match item {
                Item::Vhost(vhost, ..) => (vhost, cost::of_new_vhost()),
                Item::Exchange(_, declare) if is_predeclared(declare.exchange.as_str()) => continue,
                Item::Exchange(vhost, declare) => (vhost, cost::of_exchange(&declare.exchange, &declare.arguments)),
                Item::Queue(vhost, declare) => (vhost, cost::of_queue(&declare.queue, &declare.arguments)),
                Item::Binding(vhost, request) => {
                    let kind = self.sources[&(vhost.clone(), request.source.clone())];
                    (vhost, cost::of_binding(kind, &as_binding(request)))
                }
                Item::User(..) | Item::Permission(..) | Item::TopicPermission(..) => continue,
                Item::Global(..) | Item::Policy(..) | Item::Parameter(..) => continue,
            };
            *costs.entry(vhost).or_default() += cost;
            let (queues, exchanges) = counts.entry(vhost).or_insert((0, 0));
            *queues += usize::from(matches!(item, Item::Queue(..)));
            *exchanges += usize::from(matches!(item, Item::Exchange(..)));
        }
        cost::check_counts(&topology, &counts, &broker.limits()).map_err(Failure::bad_request)?;
        let (needed, taken) = (costs.values().sum::<u64>(), topology.memory);
        cost::check(&topology, &Vec::from_iter(costs), broker.limits().definition_bytes).map_err(|refusal| {
            Failure::bad_request(format!("{refusal}: all take {taken} now, and the import needs {needed} more"))
        })
    }

    fn check_room_for_parameters(&self, broker: &Broker, now: &View) -> Result<(), Failure> {
        let (mut before, mut after) = (0, 0);
        for item in &self.items {
            let (component, name) = match item {
                Item::Global(name, _) => ("", name),
                Item::Policy(_, kind, policy) => (kind.component(), &policy.name),
                Item::Parameter(_, component, name, _) => (component.as_str(), name),
                Item::Vhost(..) | Item::User(..) | Item::Permission(..) | Item::TopicPermission(..) => continue,
                Item::Exchange(..) | Item::Queue(..) | Item::Binding(..) => continue,
            };
            let cost = |value: Option<Value>| value.map_or(0, |value| cost::of_parameter(component, name, &value));
            before += cost(item.current(now));
            after += cost(item.wanted(now));
        }
        cost::check_parameters(&broker.topology(), before, after, broker.limits().parameter_bytes())
            .map_err(|refusal| Failure::bad_request(format!("{refusal}: the import needs {} more", after - before)))
    }

    /// Reads the objects of a list one by one. What is wrong with one is noted, and the others are read.
    fn each<'a>(
        &mut self,
        document: &'a Map<String, Value>,
        kind: &'static str,
        mut read: impl FnMut(&mut Self, &'a Map<String, Value>) -> Result<(), Failure>,
    ) {
        let objects = match objects(document, kind) {
            Ok(objects) => objects,
            Err(failure) => return self.faults.push(failure),
        };
        for (at, object) in objects.into_iter().enumerate() {
            let Err(failure) = read(self, object) else { continue };
            let explanation = failure.reason_term().map(|reason| fault::explained(document, kind, at, reason));
            self.faults.push(match explanation {
                Some(explanation) => failure.explained(explanation),
                None => failure,
            });
        }
    }

    /// The vhosts whose bindings are spoken of.
    pub(super) fn vhosts_of_bindings(&self) -> BTreeSet<VhostName> {
        self.items.iter().filter_map(Item::vhost_of_binding).cloned().collect()
    }

    /// Adds a definition. Of topology that is there twice the first counts, since what is there is kept; of the rest the last.
    fn push(&mut self, item: Item, object: &Map<String, Value>) {
        let key = (item.kind(), item.key());
        let Some((at, earlier)) = self.seen.get_mut(&key) else {
            self.seen.insert(key, (self.items.len(), object.clone()));
            self.items.push(item);
            return;
        };
        let (kind, name) = (item.kind(), item.name());
        // A binding is no more than its key, however that is written.
        let outcome = if earlier == object || matches!(item, Item::Binding(..)) {
            Outcome::Unchanged
        } else if item.is_kept() {
            Outcome::Skipped("it stands in the file before, otherwise, and the first one counts".to_owned())
        } else {
            object.clone_into(earlier);
            self.items[*at] = item;
            Outcome::Skipped("it stands in the file again, otherwise, and the last one counts".to_owned())
        };
        self.settled.push((kind, name, outcome));
    }

    fn skip(&mut self, kind: &'static str, name: String, reason: impl Into<String>) {
        self.settled.push((kind, name, Outcome::Skipped(reason.into())));
    }

    fn read_vhosts(&mut self, ground: &Ground<'_>, document: &Map<String, Value>) {
        self.each(document, "vhosts", |plan, vhost| {
            let name = VhostName::new(text(vhost, "name")?);
            plan.named.insert(("vhosts", name.to_string()));
            let mut described = map_of(vhost.get("metadata"));
            for key in ["description", "tags", "default_queue_type", "protected_from_deletion"] {
                if let Some(value) = vhost.get(key) {
                    described.entry(key.to_owned()).or_insert_with(|| value.clone());
                }
            }
            let current = ground.topology.vhost(&name).map(|vhost| (*vhost.metadata).clone());
            let metadata = vhosts::read_metadata(&described, current.unwrap_or_default())?;
            let limits = map_of(vhost.get("limits"));
            let limits = (!limits.is_empty()).then_some(Value::Object(limits));
            limits.as_ref().map(limits::check_vhost_limits).transpose()?;
            plan.push(Item::Vhost(name, metadata, limits), vhost);
            Ok(())
        });
    }

    /// An import into one vhost leaves that as it is, as RabbitMQ's does. With another default, clients that declare their queues are refused.
    fn note_default_type(&mut self, document: &Map<String, Value>, vhost: &VhostName, scope: &Scope<'_>) {
        let said = document.get("metadata").and_then(|it| QueueType::from_name(it["default_queue_type"].as_str()?));
        let own = scope.default_queue_type(vhost);
        if let Some(said) = said.filter(|said| *said != own) {
            let reason = format!(
                "it is {} and stays so, in the file {}: update_vhost_metadata changes it",
                own.name(),
                said.name()
            );
            self.skip("vhosts", format!("default queue type of vhost '{}'", shown(vhost.as_str())), reason);
        }
    }

    fn read_users(&mut self, ground: &Ground<'_>, document: &Map<String, Value>) {
        let version = document.get("rabbitmq_version").or_else(|| document.get("rabbit_version"));
        let is_old = version.and_then(Value::as_str).is_some_and(|version| {
            ["3.0.", "3.1.", "3.2.", "3.3.", "3.4.", "3.5."].iter().any(|old| version.starts_with(old))
        });
        let default = if is_old { HashAlgorithm::Md5 } else { HashAlgorithm::Sha256 };
        self.each(document, "users", |plan, user| {
            let name = text(user, "name")?;
            plan.named.insert(("users", name.to_owned()));
            let wanted = Wanted::read(user, default, ground.passwords)?;
            plan.push(Item::User(UserName::new(name), wanted), user);
            Ok(())
        });
    }

    /// Permissions are for users that there are, or are going to be.
    fn user(&self, object: &Map<String, Value>, scope: &Scope<'_>) -> Result<UserName, Failure> {
        let user = UserName::new(text(object, "user")?);
        let key = ("users", user.to_string());
        let ground = scope.ground;
        if self.named.contains(&key) || ground.topology.user(&user).is_some() || ground.others == Others::Assumed {
            return Ok(user);
        }
        Err(Failure::bad_request(format!("{{no_such_user,<<\"{user}\">>}}")))
    }

    fn read_permissions(&mut self, document: &Map<String, Value>, scope: &Scope<'_>) {
        self.each(document, "permissions", |plan, permission| {
            let user = plan.user(permission, scope)?;
            let item = Item::Permission(user, scope.vhost(permission)?, permissions::read(permission)?);
            plan.push(item, permission);
            Ok(())
        });
    }

    fn read_globals(&mut self, document: &Map<String, Value>) {
        self.each(document, "global_parameters", |plan, global| {
            let name = text(global, "name")?;
            if name.starts_with("internal") {
                let outcome = Outcome::Needless("the other broker's own affair".to_owned());
                plan.settled.push(("global_parameters", format!("global parameter '{}'", shown(name)), outcome));
                return Ok(());
            }
            let value = global.get("value").cloned().unwrap_or_default();
            plan.push(Item::Global(name.to_owned(), value), global);
            Ok(())
        });
    }

    fn read_policies(&mut self, document: &Map<String, Value>, scope: &Scope<'_>) {
        self.each(document, "policies", |plan, policy| {
            let (vhost, name) = (scope.vhost(policy)?, text(policy, "name")?);
            plan.read_policy(&vhost, PolicyKind::Regular, name, policy, policy)?;
            Ok(())
        });
    }

    fn read_policy(
        &mut self,
        vhost: &VhostName,
        kind: PolicyKind,
        name: &str,
        policy: &Map<String, Value>,
        object: &Map<String, Value>,
    ) -> Result<(), Failure> {
        let (list, shown) = match kind {
            PolicyKind::Regular => ("policies", item::policy_name(vhost, name)),
            PolicyKind::Operator => ("parameters", item::operator_policy_name(vhost, name)),
        };
        let mut policy = policy.clone();
        let mut definition = map_of(policy.get("definition"));
        let foreign: Vec<String> =
            definition.keys().filter(|key| is_foreign_key(key) && !is_policy_key(kind, key)).cloned().collect();
        for key in &foreign {
            definition.shift_remove(key);
        }
        let is_hollow = definition.is_empty() && !foreign.is_empty();
        let kept = keep_reach(kind, &foreign, &mut policy, &mut definition);
        policy.insert("definition".into(), Value::Object(definition));
        let parsed = Policy::parse(kind, name, &Value::Object(policy));
        if is_hollow && parsed.is_err() {
            let why = format!("{} {}", quoted(&foreign), means_nothing(&foreign));
            self.skip(
                list,
                shown,
                format!("nothing is left of it, so that policies of a lower priority apply in its place: {why}"),
            );
            return Ok(());
        }
        let parsed = parsed.map_err(|reason| {
            let place = format!("(vhost: \"{vhost}\" key: \"{name}\")");
            Failure::bad_request(format!("Validation failed\n\n{reason}\n {place}"))
        })?;
        if !foreign.is_empty() {
            let reason = format!("without {}, which {}{kept}", quoted(&foreign), means_nothing(&foreign));
            self.parts.push((list, Remark { name: shown, reason }));
        }
        self.push(Item::Policy(vhost.clone(), kind, parsed), object);
        Ok(())
    }

    fn read_parameters(&mut self, document: &Map<String, Value>, scope: &mut Scope<'_>) {
        self.each(document, "parameters", |plan, parameter| {
            let vhost = scope.vhost(parameter)?;
            let (component, name) = (text(parameter, "component")?, text(parameter, "name")?);
            let value = parameter.get("value").cloned().unwrap_or_default();
            if component == PolicyKind::Operator.component() {
                plan.read_policy(&vhost, PolicyKind::Operator, name, &map_of(Some(&value)), parameter)?;
            } else if component == VhostLimits::COMPONENT {
                parameters::check(component, name, &value)?;
                let max_queues = value.get("max-queues").and_then(Value::as_u64);
                scope.announced.entry(vhost.clone()).or_default().max_queues = Some(max_queues);
                let value = (!item::is_empty(&value)).then_some(value);
                plan.push(Item::Parameter(vhost, component.to_owned(), name.to_owned(), value), parameter);
            } else {
                let reason = if MISSING_COMPONENTS.contains(&component) {
                    format!("the component '{component}' is not available in this version")
                } else {
                    format!("the component '{}' is not known here", shown(component))
                };
                plan.skip("parameters", item::parameter_name(&vhost, component, name), reason);
            }
            Ok(())
        });
    }

    fn read_exchanges(&mut self, document: &Map<String, Value>, scope: &Scope<'_>) {
        self.each(document, "exchanges", |plan, exchange| {
            let (vhost, name) = (scope.vhost(exchange)?, text(exchange, "name")?);
            let declare = exchanges::read_declaration(exchange, ExchangeName::new(name))?;
            let existing = scope.exchange(&vhost, &declare.exchange);
            let reason = match ExchangeKind::from_name(&declare.kind) {
                None => format!("exchanges of type '{}' are not available in this version", shown(&declare.kind)),
                Some(_) if existing.is_none() && is_reserved(name) => {
                    "names that begin with 'amq.' are the broker's own".to_owned()
                }
                Some(kind) => {
                    check_exchange_arguments(kind, &declare.arguments).map_err(|reason| {
                        let place = item::exchange_name(&vhost, name);
                        Failure::bad_request(format!("invalid arguments of {place}: {reason}"))
                    })?;
                    plan.exchanges.insert((vhost.clone(), declare.exchange.clone()), existing.unwrap_or(kind));
                    plan.push(Item::Exchange(vhost, declare), exchange);
                    return Ok(());
                }
            };
            plan.left_out.insert((vhost.clone(), "exchange", name.to_owned()));
            plan.skip("exchanges", item::exchange_name(&vhost, name), reason);
            Ok(())
        });
    }

    fn read_topic_permissions(&mut self, document: &Map<String, Value>, scope: &Scope<'_>) {
        self.each(document, "topic_permissions", |plan, permission| {
            let (exchange, patterns) = permissions::read_topic(permission)?;
            let (user, vhost) = (plan.user(permission, scope)?, scope.vhost(permission)?);
            // Also if its exchange is skipped: that may be declared later, and without the permission any key would be allowed.
            plan.push(Item::TopicPermission(user, vhost, exchange, patterns), permission);
            Ok(())
        });
    }

    fn read_queues(&mut self, document: &Map<String, Value>, scope: &Scope<'_>) {
        self.each(document, "queues", |plan, queue| {
            let (vhost, name) = (scope.vhost(queue)?, text(queue, "name")?);
            let mut declare = queues::read_declaration(queue, QueueName::new(name))?;
            let beside = queue.get("type").and_then(Value::as_str);
            if let (Some(kind), None) = (beside, declare.arguments.find("x-queue-type"))
                && (kind != "classic" || scope.default_queue_type(&vhost) != QueueType::Classic)
            {
                // It stands beside the arguments only, and the vhost's default may be another one.
                let kind = QueueType::from_name(kind).map_or(kind, |known| known.name());
                declare.arguments.push("x-queue-type", FieldValue::string(kind));
            }
            let is_usual = declare.durable && !declare.auto_delete;
            let by_default = if is_usual { scope.default_queue_type(&vhost) } else { QueueType::Classic };
            let named = declare.arguments.find("x-queue-type").and_then(|kind| kind.as_str());
            if named.is_none() && only_assumed(scope, &vhost) {
                // Its type is the default of a vhost that is not known.
                return Ok(());
            }
            let is_by_default = named.is_none();
            let kind = named.unwrap_or_else(|| by_default.name()).to_owned();
            let existing = scope.ground.topology.vhost(&vhost);
            let exists = existing.is_some_and(|found| found.queues.contains_key(&declare.queue));
            let reason = match QueueType::from_argument(&kind) {
                Some(QueueType::Classic | QueueType::Quorum) if !exists && name.starts_with("amq.") => {
                    "names that begin with 'amq.' are the broker's own".to_owned()
                }
                Some(known) => {
                    let mut remark = |reason| {
                        plan.parts.push(("queues", Remark { name: item::queue_name(&vhost, name), reason }));
                    };
                    take_foreign_arguments(known, &mut declare.arguments).into_iter().for_each(&mut remark);
                    let left_out = leave_out_arguments(known, &mut declare.arguments)
                        .map_err(|error| Failure::bad_request(error.text(&declare.queue, &vhost)))?;
                    if !left_out.is_empty() {
                        remark(format!("without {}, which RabbitMQ passes over", left_out.join(" and ")));
                    }
                    if is_by_default && known != QueueType::Classic {
                        declare.arguments.push("x-queue-type", FieldValue::string(known.name()));
                    }
                    plan.queues.insert((vhost.clone(), declare.queue.clone()));
                    plan.push(Item::Queue(vhost, declare), queue);
                    return Ok(());
                }
                None => format!("queues of type '{}' are not known here", shown(&kind)),
            };
            plan.left_out.insert((vhost.clone(), "queue", name.to_owned()));
            plan.skip("queues", item::queue_name(&vhost, name), reason);
            Ok(())
        });
    }

    /// Says which policies match queues, those of the document or others, that they are not for.
    fn note_policies_without_queues(&mut self, ground: &Ground<'_>) {
        let remarks = self.items.iter().filter_map(|item| {
            let Item::Policy(vhost, _, policy) = item else { return None };
            let there = ground.topology.vhost(vhost).map(|vhost| &**vhost);
            let planned = self.items.iter().filter_map(|item| {
                let Item::Queue(of, declare) = item else { return None };
                let named = declare.arguments.find("x-queue-type").and_then(FieldValue::as_str);
                let kind = named.and_then(QueueType::from_argument).unwrap_or(QueueType::Classic);
                (of == vhost).then_some((kind, declare.queue.as_str()))
            });
            let reason = policy_remark(policy, there, planned)?;
            Some((item.kind(), Remark { name: item.name(), reason }))
        });
        let remarks: Vec<_> = remarks.collect();
        self.parts.extend(remarks);
    }

    /// A vhost may not get more queues than it may have: by the limit that is imported, or else by the one it has.
    fn check_queue_limits(&self, scope: &Scope<'_>) -> Result<(), Failure> {
        let mut added: BTreeMap<&VhostName, usize> = BTreeMap::new();
        for (vhost, queue) in &self.queues {
            let exists = scope.ground.topology.vhost(vhost).is_some_and(|found| found.queues.contains_key(queue));
            *added.entry(vhost).or_default() += usize::from(!exists);
        }
        for (vhost, added) in added.into_iter().filter(|(_, added)| *added > 0) {
            let there = scope.ground.topology.vhost(vhost);
            let own = || there.and_then(|found| limits_of(found)).and_then(|limits| limits.get("max-queues")?.as_u64());
            let imported = scope.announced.get(vhost).and_then(|announced| announced.max_queues);
            let Some(limit) = imported.unwrap_or_else(own) else { continue };
            let current = there.map_or(0, |found| found.queues.size());
            if (current + added) as u64 > limit {
                return Err(Failure::bad_request(format!(
                    "Adding {added} queue(s) to virtual host \"{vhost}\" would exceed the limit of {limit} queue(s).\n\nThis \
                     virtual host currently has {current} queue(s) defined.\n\nImport aborted!",
                )));
            }
        }
        Ok(())
    }

    fn read_bindings(&mut self, document: &Map<String, Value>, scope: &Scope<'_>) {
        self.each(document, "bindings", |plan, binding| {
            let vhost = scope.vhost(binding)?;
            let (source, to) = (text(binding, "source")?, text(binding, "destination")?);
            if source.is_empty() {
                // Every queue has this one by itself.
                return Ok(());
            }
            let destination = match text(binding, "destination_type")? {
                "queue" | "q" => Destination::Queue(QueueName::new(to)),
                _ => Destination::Exchange(ExchangeName::new(to)),
            };
            let key = optional_text(binding, "routing_key")?.unwrap_or_default();
            exchanges::check_name("routing_key", key)?;
            let request = BindingRequest {
                source: ExchangeName::new(source),
                destination,
                key: RoutingKey::new(key.as_bytes()),
                arguments: arguments_of(binding)?,
            };
            let source = plan.exchange(&vhost, &request.source, scope);
            let missing = source.as_ref().err().cloned().or_else(|| plan.missing_end(&vhost, &request, scope));
            let item = Item::Binding(vhost, request);
            if let Some(reason) = missing {
                plan.skip("bindings", item.name(), reason);
                return Ok(());
            }
            if let (Ok(kind), Item::Binding(vhost, request)) = (source, &item) {
                plan.sources.insert((vhost.clone(), request.source.clone()), kind);
                check_binding(kind, &as_binding(request))
                    .map_err(|reason| Failure::bad_request(format!("invalid {}: {reason}", item.name())))?;
            }
            plan.push(item, binding);
            Ok(())
        });
    }

    /// The kind of an exchange that is there, or is going to be, or why it is not.
    fn exchange(&self, vhost: &VhostName, name: &ExchangeName, scope: &Scope<'_>) -> Result<ExchangeKind, String> {
        let planned = self.exchanges.get(&(vhost.clone(), name.clone())).copied();
        planned
            .or_else(|| scope.exchange(vhost, name))
            .ok_or_else(|| self.why_missing(vhost, "exchange", name.as_str()))
    }

    /// Why the destination of a binding is not there.
    fn missing_end(&self, vhost: &VhostName, request: &BindingRequest, scope: &Scope<'_>) -> Option<String> {
        let is_there = match &request.destination {
            Destination::Exchange(name) => return self.exchange(vhost, name, scope).err(),
            Destination::Queue(name) => {
                self.queues.contains(&(vhost.clone(), name.clone()))
                    || scope.ground.topology.vhost(vhost).is_some_and(|found| found.queues.contains_key(name))
            }
        };
        let (kind, name) = end_of(&request.destination);
        (!is_there).then(|| self.why_missing(vhost, kind, name))
    }

    fn why_missing(&self, vhost: &VhostName, kind: &'static str, name: &str) -> String {
        let was_skipped = self.left_out.contains(&(vhost.clone(), kind, name.to_owned()));
        let name = shown(name);
        if was_skipped { format!("{kind} '{name}' was skipped") } else { format!("there is no {kind} '{name}'") }
    }
}

fn only_assumed(scope: &Scope<'_>, vhost: &VhostName) -> bool {
    scope.only.is_none() && !scope.knows(vhost)
}

fn quoted(keys: &[String]) -> String {
    keys.iter().map(|key| format!("'{}'", shown(key))).collect::<Vec<_>>().join(", ")
}

fn means_nothing(keys: &[String]) -> &'static str {
    let only = |prefix: &str| keys.iter().all(|key| key.starts_with(prefix));
    match (only("federation-"), keys.len()) {
        (true, 1) => "needs federation, which is not available in this version",
        (true, _) => "need federation, which is not available in this version",
        (false, 1) => "has no effect here: there are no mirrored queues",
        (false, _) => "have no effect here: there are no mirrored queues",
    }
}

fn is_reserved(exchange: &str) -> bool {
    exchange.is_empty() || exchange.starts_with("amq.")
}

fn as_binding(request: &BindingRequest) -> Binding {
    Binding {
        source: request.source.clone(),
        destination: request.destination.clone(),
        key: request.key.clone(),
        arguments: request.arguments.clone(),
    }
}

/// Checks the arguments of a queue, and takes out those that RabbitMQ passes over where they are wrong: its exports have
/// them. Returns what is wrong with them.
fn leave_out_arguments(queue_type: QueueType, arguments: &mut FieldTable) -> Result<Vec<String>, ArgumentError> {
    let mut left_out = Vec::new();
    loop {
        match check_queue_arguments(queue_type, arguments) {
            Ok(()) => return Ok(left_out),
            Err(ArgumentError::Invalid { name, reason })
                if name == "x-delivery-limit" || name.starts_with("x-delayed-retry-") =>
            {
                arguments.0.retain(|(key, _)| **key != *name);
                left_out.push(format!("'{name}' ({reason})"));
            }
            Err(error) => return Err(error),
        }
    }
}

/// What a document says of a vhost before it speaks of its contents.
#[derive(Default)]
struct Announced {
    default_queue_type: Option<QueueType>,
    /// The outer none: nothing is said. The inner one: there is no limit.
    max_queues: Option<Option<u64>>,
}

/// Which vhosts an import may speak of.
struct Scope<'a> {
    ground: &'a Ground<'a>,
    only: Option<&'a VhostName>,
    announced: BTreeMap<VhostName, Announced>,
}

impl Scope<'_> {
    fn vhost(&self, object: &Map<String, Value>) -> Result<VhostName, Failure> {
        if let Some(only) = self.only {
            return Ok(only.clone());
        }
        let name = VhostName::new(text(object, "vhost")?);
        if self.knows(&name) || self.ground.others == Others::Assumed {
            return Ok(name);
        }
        Err(Failure::bad_request(format!("Please create virtual host \"{name}\" prior to importing definitions.")))
    }

    fn knows(&self, vhost: &VhostName) -> bool {
        self.announced.contains_key(vhost) || self.ground.topology.vhost(vhost).is_some()
    }

    /// Of queues whose type nobody names.
    fn default_queue_type(&self, vhost: &VhostName) -> QueueType {
        let current = || self.ground.topology.vhost(vhost).and_then(|found| found.metadata.default_queue_type);
        let announced = self.announced.get(vhost).and_then(|announced| announced.default_queue_type);
        let node = QueueType::from_name(self.ground.default_queue_type);
        announced.or_else(current).or(node).unwrap_or(QueueType::Classic)
    }

    /// The kind of an exchange that is there; every vhost has some from the start, also one that is only being imported.
    fn exchange(&self, vhost: &VhostName, name: &ExchangeName) -> Option<ExchangeKind> {
        let found = self.ground.topology.vhost(vhost).and_then(|found| found.exchanges.get(name).map(|x| x.kind));
        found.or_else(|| match name.as_str() {
            predeclared if !is_predeclared(predeclared) => None,
            "amq.fanout" => Some(ExchangeKind::Fanout),
            "amq.headers" | "amq.match" => Some(ExchangeKind::Headers),
            "" | "amq.direct" => Some(ExchangeKind::Direct),
            _ => Some(ExchangeKind::Topic),
        })
    }
}
