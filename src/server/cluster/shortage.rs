//! When a leader whose own disk blocks publishers has another node lead: not for what passes, or would be the same there. Each change keeps all
//! clients waiting for a moment.

/// Looks for which only the node that leads is short of space before one leads that has little more: ten seconds.
const ALONE: u32 = 40;
/// Looks after which a node that was asked for what is damaged here has given it, or told that it has the same damage: two seconds. As long
/// again the log has for what it could not do meanwhile.
const ANSWERING: u32 = 8;

/// How the disk of the node that leads is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Own {
    Well,
    /// It blocks publishers.
    Short,
    /// It does, and a damaged file waits for its repair.
    Damaged,
}

/// The node that would lead next.
#[derive(Clone, Copy, Debug)]
pub(super) struct Heir {
    pub(super) has_ample_space: bool,
    pub(super) awaits_repair: bool,
}

/// What the node that leads sees, four times a second.
#[derive(Clone, Copy, Debug)]
pub(super) struct Look {
    pub(super) own: Own,
    pub(super) heir: Option<Heir>,
    /// Most voters are there and can write, without this one.
    pub(super) others_can_elect: bool,
    /// The disks of the others block publishers as well.
    pub(super) others_are_short: bool,
}

/// For how many looks things have been as they are.
#[derive(Debug)]
pub(super) struct Shortage {
    was_short: bool,
    /// This node is short, and the others could do without it.
    alone: u32,
    /// This node is short, and one without damage could lead.
    asked: u32,
    /// Since a file here waited for its repair.
    repaired: u32,
    /// Since the disks of the others blocked publishers.
    relieved: u32,
}

impl Shortage {
    pub(super) const fn new() -> Self {
        Self { was_short: false, alone: 0, asked: 0, repaired: ANSWERING, relieved: ALONE }
    }

    /// Counts a look. Whether the heir is to lead now.
    pub(super) fn gives_way(&mut self, look: Look) -> bool {
        let count = |looks: u32, holds: bool| if holds { looks.saturating_add(1) } else { 0 };
        let is_short = std::mem::replace(&mut self.was_short, look.own != Own::Well) && self.was_short;
        self.alone = count(self.alone, is_short && look.others_can_elect);
        self.asked = count(self.asked, is_short && look.heir.is_some_and(|heir| !heir.awaits_repair));
        self.repaired = count(self.repaired, look.own != Own::Damaged);
        self.relieved = count(self.relieved, !look.others_are_short);
        // Disks that are alike run short together, and have room again within moments of each other: the lead would go round.
        let is_better = look.heir.is_some_and(|heir| heir.has_ample_space) && self.relieved >= ALONE;
        // One that has the same damage would wait likewise, and one that has just come back is about to end the wait. The alarm outlasts the damage.
        let is_in_vain = if look.own == Own::Damaged { self.asked } else { self.repaired } < ANSWERING;
        look.heir.is_some() && is_short && !is_in_vain && (is_better || self.alone >= ALONE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHOLE: Heir = Heir { has_ample_space: true, awaits_repair: false };
    const SHORT: Look = Look { own: Own::Short, heir: Some(WHOLE), others_can_elect: true, others_are_short: false };
    const WELL: Look = Look { own: Own::Well, ..SHORT };
    const DAMAGED: Look = Look { own: Own::Damaged, ..SHORT };
    const ALL_DAMAGED: Look = Look { heir: Some(Heir { awaits_repair: true, ..WHOLE }), ..DAMAGED };

    /// At which look it gives way, counted from 1, if each is seen so many times.
    fn gives_way_at(looks: &[(Look, usize)]) -> Option<usize> {
        let mut shortage = Shortage::new();
        let mut all = looks.iter().flat_map(|&(look, times)| std::iter::repeat_n(look, times));
        all.position(|look| shortage.gives_way(look)).map(|index| index + 1)
    }

    #[test]
    fn a_shortage_that_lasts_moves_the_lead_to_where_there_is_space() {
        let tight = Look { heir: Some(Heir { has_ample_space: false, ..WHOLE }), ..SHORT };
        let all_short = Look { others_can_elect: false, others_are_short: true, ..SHORT };
        assert_eq!(gives_way_at(&[(SHORT, 1), (WELL, 1), (SHORT, 1), (WELL, 100)]), None);
        assert_eq!(gives_way_at(&[(SHORT, 100)]), Some(2));
        assert_eq!(gives_way_at(&[(tight, 100)]), Some(41));
        assert_eq!(gives_way_at(&[(Look { heir: None, ..SHORT }, 100)]), None);
        assert_eq!(gives_way_at(&[(all_short, 100), (SHORT, 100)]), Some(140));
    }

    #[test]
    fn damage_moves_the_lead_only_if_a_node_without_it_has_not_helped() {
        assert_eq!(gives_way_at(&[(ALL_DAMAGED, 100)]), None);
        assert_eq!(gives_way_at(&[(ALL_DAMAGED, 100), (DAMAGED, 7), (WELL, 100)]), None);
        assert_eq!(gives_way_at(&[(ALL_DAMAGED, 100), (DAMAGED, 100)]), Some(108));
    }

    #[test]
    fn the_log_has_time_to_catch_up_behind_a_repair() {
        assert_eq!(gives_way_at(&[(ALL_DAMAGED, 100), (DAMAGED, 7), (SHORT, 7), (WELL, 100)]), None);
        assert_eq!(gives_way_at(&[(ALL_DAMAGED, 100), (SHORT, 100)]), Some(108));
    }
}
