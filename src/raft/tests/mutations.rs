//! Faults that the world must find: each is what somebody could get wrong.

use std::panic;

use super::world::World;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mutation {
    None,
    /// A leader counts itself before its disk has what it proposed.
    CountsUnwritten,
    /// Votes are not on the disk.
    ForgetsVotes,
    /// What is cut off has changed the log.
    CutsWhatLives,
    /// WAL files are flushed with what is not committed.
    CommitsEarly,
    /// Answers leave before the disk has what they say.
    AnswersEarly,
    /// A node says at once that it follows a new leader.
    ForgetsGrants,
    /// The same, only when its process is new.
    ForgetsGrantsAtStart,
}

fn is_found(mutation: Mutation) {
    let seeds = 0..3_000;
    let found = seeds.into_iter().find(|seed| panic::catch_unwind(|| World::new(*seed, mutation).run()).is_err());
    assert!(found.is_some(), "{mutation:?} is not found");
}

#[test]
fn a_commit_before_most_have_it_is_found() {
    is_found(Mutation::CountsUnwritten);
}

#[test]
fn a_vote_that_is_not_on_the_disk_is_found() {
    is_found(Mutation::ForgetsVotes);
}

#[test]
fn a_cut_that_leaves_an_entry_is_found() {
    is_found(Mutation::CutsWhatLives);
}

#[test]
fn a_flush_past_the_commit_is_found() {
    is_found(Mutation::CommitsEarly);
}

#[test]
fn an_answer_before_the_sync_is_found() {
    is_found(Mutation::AnswersEarly);
}
