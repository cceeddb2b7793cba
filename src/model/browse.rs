//! Looks at the messages of a queue that change nothing: where one begins, and what it finds.

use serde::{Deserialize, Serialize};

use super::ids::Timestamp;
use super::message::{Envelope, Message, Properties};
use super::names::ConsumerTag;
use super::table::FieldValue;

/// Headers that tell whoever gets a message again how often it was delivered, and how often that failed.
const ACQUIRED: &str = "x-acquired-count";
const FAILED: &str = "x-delivery-count";

/// Which messages are looked at.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    /// In the order in which they are delivered.
    Ready,
    /// Delivered and not settled, in the order in which they came.
    Unacked,
}

/// A place among the messages of a section, whether or not a message is there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Spot {
    /// Higher ones are delivered first: priorities, and above them what came back to a quorum queue.
    pub lane: u16,
    /// Ascends within a lane.
    pub at: u64,
}

impl Spot {
    /// The lane of messages that came back to a quorum queue.
    pub const RETURNS: u16 = 256;
    /// Before all others.
    pub const FIRST: Self = Self { lane: Self::RETURNS, at: 0 };
}

/// From where on, and how much.
#[derive(Clone, Copy, Debug)]
pub struct Browse {
    pub section: Section,
    pub from: Spot,
    /// Messages to pass over.
    pub skip: u64,
    /// Messages to show at most.
    pub count: usize,
}

/// A message where it is.
#[derive(Clone, Debug)]
pub struct Seen {
    pub spot: Spot,
    pub index: u64,
    /// A stub, if it is in the log only.
    pub message: Message,
    pub redelivered: bool,
    /// What the headers of a stub are to tell once it is read.
    pub deliveries: Option<Deliveries>,
    /// Who has it, and since when. Without a tag it was got, not consumed.
    pub holder: Option<(Option<ConsumerTag>, Timestamp)>,
}

/// How often a message of a quorum queue was delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Deliveries {
    pub acquired: u32,
    /// Those that count against the limit.
    pub failed: u32,
}

impl Deliveries {
    /// Of a message that is out for the first time.
    pub const FIRST: Self = Self { acquired: 1, failed: 0 };

    /// The message with headers that tell them; none if its own cannot be read.
    #[must_use]
    pub fn show_in(self, message: &Message) -> Option<Message> {
        let Self { acquired, failed } = self;
        let properties = message.properties();
        let mut headers = properties.header_table().ok()?;
        headers.0.retain(|(name, _)| &**name != ACQUIRED && (&**name != FAILED || failed == 0));
        headers.push(ACQUIRED, FieldValue::I64(acquired.into()));
        if failed > 0 {
            headers.push(FAILED, FieldValue::I64(failed.into()));
        }
        let mut table = Vec::new();
        headers.encode(&mut table);
        let (_length, content) = table.split_at(4);
        let properties = Properties { headers: Some(content), ..properties };
        let mut encoded = Vec::new();
        properties.encode(&mut encoded);
        let properties = Properties { raw: &encoded, ..properties };
        let envelope = Envelope { exchange: message.exchange(), routing_key: message.routing_key() };
        Some(message.rewritten(&mut Vec::new(), envelope, &properties))
    }

    /// Those that [`Self::show_in`] has told. They are the last headers: its publisher's may have the same names.
    #[must_use]
    pub fn shown_in(message: &Message) -> Option<Self> {
        let mut headers = message.properties().header_table().ok()?.0;
        let mut take = |wanted: &str| match headers.pop_if(|(name, _)| &**name == wanted)? {
            (_, FieldValue::I64(count)) => u32::try_from(count).ok(),
            _ => None,
        };
        let failed = take(FAILED).unwrap_or(0);
        Some(Self { acquired: take(ACQUIRED)?, failed })
    }
}

/// Where a message was, so that it can be taken from there and be put back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Home {
    pub spot: Spot,
    pub index: u64,
    /// Somebody had it before.
    pub redelivered: bool,
}

impl Seen {
    #[must_use]
    pub fn home(&self) -> Home {
        Home { spot: self.spot, index: self.index, redelivered: self.redelivered }
    }
}

/// What a look found.
#[derive(Clone, Debug, Default)]
pub struct Browsed {
    /// Messages that were passed over.
    pub skipped: u64,
    pub seen: Vec<Seen>,
    /// Where to go on behind all that; none at the end.
    pub next: Option<Spot>,
    /// The highest index that any message of the queue has had.
    pub last_index: u64,
}
