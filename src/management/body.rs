//! The body of a request: how much of it is read, how many large ones there are at once, and how many values it may have.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;

use axum::body::{Body, Bytes, HttpBody as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::allocator;
use crate::model::names::UserName;

use super::answer::Failure;
use super::by_user::ByUser;

/// Bytes of a body that never waits for others, and its values; connections have their limit.
pub(super) const SMALL_MAX: usize = 64 * 1024;
const FEW_VALUES: usize = 256;
/// Bytes of the larger ones of a user together. One that is larger still is alone.
const TOGETHER_MAX: u32 = 32 << 20;
/// Values in the JSON of a request that is no import, and of those of a user together. Two bytes of text are up to three hundred once
/// they are parsed.
const VALUES_MAX: u32 = 65_536;

/// The memory for large bodies. Each user has their own: whoever sends slowly holds up nobody else.
#[derive(Default)]
pub struct Bodies(ByUser<UserName, Share>);

/// What is left for one user.
struct Share {
    bytes: Arc<Semaphore>,
    values: Arc<Semaphore>,
}

/// What a body has of its user's share; to be kept until the request is answered.
#[derive(Default)]
pub(super) struct Turn {
    share: Option<Arc<Share>>,
    bytes: Option<OwnedSemaphorePermit>,
    values: Option<OwnedSemaphorePermit>,
}

impl Bodies {
    /// Reads a body of at most `max` bytes; a large one waits for its turn.
    pub(super) async fn read(&self, mut body: Body, max: usize, user: &UserName) -> Result<(Bytes, Turn), Failure> {
        let announced = body.size_hint().upper().and_then(|bytes| usize::try_from(bytes).ok());
        let most = announced.unwrap_or(max).min(max);
        let (mut bytes, mut turn) = (Vec::new(), Turn::default());
        while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
            let frame = frame.map_err(|_| Failure::bad_request("the body of the request is broken off"))?;
            let Ok(data) = frame.into_data() else { continue };
            let length = bytes.len() + data.len();
            if length > max {
                return Err(Failure::bad_request("Exceeded HTTP request body size limit"));
            }
            if length > SMALL_MAX && turn.bytes.is_none() {
                // For all of it at once: bodies that each had a part would wait for each other.
                let share = turn.share.insert(self.share_of(user));
                turn.bytes = Some(take(&share.bytes, most, TOGETHER_MAX).await);
                // It takes the place of one whose turn is over. A buffer that grows would leave each of its sizes behind.
                allocator::reclaim();
                bytes.reserve_exact(most.min(TOGETHER_MAX as usize).saturating_sub(bytes.len()));
            }
            bytes.extend_from_slice(&data);
        }
        let values = count_values(&bytes);
        if values > FEW_VALUES {
            let share = turn.share.get_or_insert_with(|| self.share_of(user));
            turn.values = Some(take(&share.values, values, VALUES_MAX).await);
        }
        Ok((bytes.into(), turn))
    }

    fn share_of(&self, user: &UserName) -> Arc<Share> {
        self.0.get(user, || {
            let [bytes, values] = [TOGETHER_MAX, VALUES_MAX].map(|all| Arc::new(Semaphore::new(all as usize)));
            Share { bytes, values }
        })
    }
}

/// Waits for so many, or for `all` that there are.
async fn take(left: &Arc<Semaphore>, wanted: usize, all: u32) -> OwnedSemaphorePermit {
    let wanted = u32::try_from(wanted).map_or(all, |wanted| wanted.min(all));
    Arc::clone(left).acquire_many_owned(wanted).await.expect("it is never closed")
}

/// Refuses JSON of too many values, before it is parsed.
pub(super) fn check_values(text: &[u8]) -> Result<(), Failure> {
    if count_values(text) > VALUES_MAX as usize {
        return Err(Failure::bad_request(format!("the body has more than {VALUES_MAX} JSON values")));
    }
    Ok(())
}

/// How many values there are within a JSON text; an empty array or object counts as if it had one.
fn count_values(text: &[u8]) -> usize {
    let (mut bytes, mut count, mut is_string) = (text.iter(), 0, false);
    while let Some(byte) = bytes.next() {
        is_string ^= *byte == b'"';
        count += usize::from(!is_string && matches!(byte, b',' | b'[' | b'{'));
        if *byte == b'\\' {
            bytes.next();
        }
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_counted_outside_of_strings() {
        let cases = [
            (r#"{"a": 1, "b": [2, 3]}"#, 4),
            (r#"{"a,[{": ",,,"}"#, 1),
            (r#"["\",,,", 1]"#, 2),
            (r#"["\\", 1, 2]"#, 3),
            ("[[[1]]]", 3),
        ];
        for (text, count) in cases {
            assert_eq!(count_values(text.as_bytes()), count, "{text}");
        }
        let of = |count: u32| format!("[{}0]", "0,".repeat(count as usize - 1));
        assert!(check_values(of(VALUES_MAX).as_bytes()).is_ok());
        assert!(check_values(of(VALUES_MAX + 1).as_bytes()).is_err());
    }
}
