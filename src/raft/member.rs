//! Who belongs to a group.

use std::sync::Arc;

use bytes::{Buf as _, Bytes};

use crate::log::GroupState;
use crate::model::narrow::narrow;

/// A node of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Node(pub u16);

/// A node as a member of one group, since the proposal that took it in. Whoever comes back with an empty disk is taken in
/// anew: it knows nothing of what it had promised, so it is somebody else.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    pub node: Node,
    /// Below 2^48.
    pub since: u64,
}

/// What a member is there for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Counts for majorities.
    Voter = 0,
    /// Gets everything, and becomes a voter once it has caught up.
    Learner = 1,
    /// Gets everything, and stays what it is. Earlier releases take it for a learner.
    NonVoter = 2,
}

/// All members, ascending by node. A node is there once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Drawn when the group was founded: what has another one is another group. 0 where that does not matter.
    id: u64,
    list: Vec<Place>,
    /// The latest terms, with the processes that led in them.
    leaders: Vec<(u64, u64)>,
}

/// One of them.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Place {
    member: Member,
    role: Role,
    /// What the node says of itself; nothing here depends on it. Below 64 KiB.
    label: Arc<str>,
}

/// Bits of `since` in a member's number.
const SINCE: u32 = 48;
/// Bytes of a member without its label.
const LENGTH: usize = 11;
const LEADERS_MAX: usize = 64;

impl Member {
    /// Whether that is certain, so that a disk without it is another one. A founder needs none, and would pass for itself with any disk.
    pub(super) fn has_had_admission(self, role: Role) -> bool {
        role == Role::Voter || self.since == 0
    }

    /// As one number; 0 is nobody.
    pub(super) fn number(self) -> u64 {
        (u64::from(self.node.0) << SINCE) | ((self.since + 1) & ((1 << SINCE) - 1))
    }

    pub(super) fn from_number(number: u64) -> Option<Self> {
        let since = (number & ((1 << SINCE) - 1)).checked_sub(1)?;
        Some(Self { node: Node((number >> SINCE) as u16), since })
    }
}

impl Members {
    pub(super) const fn none() -> Self {
        Self { id: 0, list: Vec::new(), leaders: Vec::new() }
    }

    /// The members of a new group.
    #[must_use]
    pub fn founding(id: u64, nodes: &[(Node, &str)]) -> Self {
        let place = |(node, label): &(Node, &str)| Place {
            member: Member { node: *node, since: 0 },
            role: Role::Voter,
            label: (*label).into(),
        };
        let mut list: Vec<Place> = nodes.iter().map(place).collect();
        list.sort_unstable_by_key(|place| place.member);
        list.dedup_by_key(|place| place.member.node);
        Self { id, list, leaders: Vec::new() }
    }

    /// Those of a group that a log has.
    #[must_use]
    pub fn of_group(state: &GroupState) -> Self {
        Self::read(state.present_members())
    }

    /// What tells the group from any other.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.id
    }

    pub fn iter(&self) -> impl Iterator<Item = (Member, Role)> {
        self.list.iter().map(|place| (place.member, place.role))
    }

    pub fn voters(&self) -> impl Iterator<Item = Member> {
        self.iter().filter(|(_, role)| *role == Role::Voter).map(|(member, _)| member)
    }

    /// All nodes with their labels.
    pub fn labels(&self) -> impl Iterator<Item = (Node, Role, &str)> {
        self.list.iter().map(|place| (place.member.node, place.role, &*place.label))
    }

    /// The member that a node is.
    #[must_use]
    pub fn of(&self, node: Node) -> Option<(Member, Role)> {
        self.iter().find(|(member, _)| member.node == node)
    }

    pub(super) fn role(&self, member: Member) -> Option<Role> {
        self.iter().find(|(other, _)| *other == member).map(|(_, role)| role)
    }

    /// Whether most of the voters are so.
    pub(super) fn most(&self, is_so: impl Fn(Member) -> bool) -> bool {
        let (mut all, mut some) = (0, 0);
        for voter in self.voters() {
            all += 1;
            some += usize::from(is_so(voter));
        }
        some * 2 > all
    }

    /// With a node in this role, or without it.
    pub(super) fn with(&self, member: Member, role: Option<Role>) -> Self {
        let before = self.list.iter().find(|place| place.member.node == member.node);
        let label = before.map_or_else(|| "".into(), |place| Arc::clone(&place.label));
        let mut list: Vec<Place> = self.list.iter().filter(|place| place.member.node != member.node).cloned().collect();
        list.extend(role.map(|role| Place { member, role, label }));
        list.sort_unstable_by_key(|place| place.member);
        Self { id: self.id, list, leaders: self.leaders.clone() }
    }

    pub(super) fn leaders(&self) -> &[(u64, u64)] {
        &self.leaders
    }

    /// The same members, in a term in which this process leads.
    pub(super) fn led_by(&self, term: u64, process: u64) -> Self {
        let kept = &self.leaders[self.leaders.len().saturating_sub(LEADERS_MAX - 1)..];
        Self { id: self.id, list: self.list.clone(), leaders: [kept, &[(term, process)]].concat() }
    }

    /// With another label for a node; none when it has that, or is no member.
    pub(super) fn labelled(&self, node: Node, label: &str) -> Option<Self> {
        let mut members = self.clone();
        let place = members.list.iter_mut().find(|place| place.member.node == node && *place.label != *label)?;
        place.label = label.into();
        Some(members)
    }

    /// As the log has them: id u64, then for each its number u64, role u8, label with its length u16. Leaders come last, term u64 and
    /// process u64 each, as the label of number 0: that is nobody, whom earlier releases pass over.
    #[must_use]
    pub fn bytes(&self) -> Bytes {
        let mut bytes = self.id.to_le_bytes().to_vec();
        let leaders: Vec<u8> =
            self.leaders.iter().flat_map(|&(term, process)| [term, process]).flat_map(u64::to_le_bytes).collect();
        let places = self.list.iter().map(|place| (place.member.number(), place.role, place.label.as_bytes()));
        for (number, role, label) in places.chain((!leaders.is_empty()).then_some((0, Role::Learner, &*leaders))) {
            bytes.extend_from_slice(&number.to_le_bytes());
            bytes.push(role as u8);
            bytes.extend_from_slice(&narrow::<_, u16>(label.len(), "a label is below 64 KiB").to_le_bytes());
            bytes.extend_from_slice(label);
        }
        bytes.into()
    }

    /// Reads as many as there are.
    #[must_use]
    pub fn read(mut bytes: &[u8]) -> Self {
        let mut members = Self { id: bytes.try_get_u64_le().unwrap_or_default(), ..Self::none() };
        while bytes.len() >= LENGTH {
            let (number, role, length) = (bytes.get_u64_le(), bytes.get_u8(), usize::from(bytes.get_u16_le()));
            let Some((label, rest)) = bytes.split_at_checked(length) else { break };
            bytes = rest;
            if number == 0 {
                let pairs = label.as_chunks::<16>().0.iter().map(|pair| &pair[..]);
                members.leaders = pairs.map(|mut it| (it.get_u64_le(), it.get_u64_le())).collect();
                continue;
            }
            let role = match role {
                0 => Role::Voter,
                2 => Role::NonVoter,
                _ => Role::Learner,
            };
            let label = String::from_utf8_lossy(label).into();
            members.list.extend(Member::from_number(number).map(|member| Place { member, role, label }));
        }
        members
    }
}
