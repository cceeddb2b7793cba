//! This node among others that keep the same log: connections to them, whether they are there, and what it does while another one
//! leads. Then it writes what it is sent. When it is to lead itself, it goes on as a node that starts: a broker begins with what the
//! log has. Once it is deposed that broker ends, and the node follows again. Its clients stay through all of that.
//!
//! ```text
//! journal ── errands ──► links ══► other nodes ══► listener ── letters ──► journal
//! clients ──► doors ══► a trunk to the listener of the node that leads ──► its house
//!                   └─► a pipe, if that is this node ────────────────────►
//! ```
//!
//! Who belongs to the cluster is in the log. The configuration says only whom to ask first: the first of its nodes founds the
//! cluster when all are there and none has anything, and whoever leads takes in those who have nothing.

mod answering;
mod balancing;
mod bridging;
mod callers;
mod circuits;
mod client;
mod clients;
mod custody;
mod data;
mod discovery;
mod divergence;
mod doors;
mod excerpts;
mod following;
mod forcing;
mod frames;
mod guests;
mod hearing;
mod hello;
mod house;
mod insistence;
mod joining;
mod keys;
mod large;
mod leaderless;
mod links;
mod membership;
mod meter;
mod metrics;
mod observer;
mod offers;
mod orders;
mod pace;
mod passage;
mod readers;
mod relayed;
mod relief;
mod samples;
mod shortage;
mod snapshots;
mod space;
mod stall;
mod stand_in;
mod standstill;
mod steadiness;
mod strangers;
mod timekeeping;
mod trunks;
mod upkeep;
mod vacancy;
mod voters;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};

use crate::allocator;
use crate::broker::{Journal, Letter};
use crate::config::{Config, Listening};
use crate::disk::Disk;
use crate::log::{self, Copies, Log, LogError};
use crate::management::{ClusterNode, Listener, NodeReport, Part};
use crate::model::ids::ConnectionNumbers;
use crate::model::tls::ServerCertificate;
use crate::raft::{
    ALL, Change, Detector, Errand, Members, Node, Past, Question, Replica, Role, Standing, Status, View,
};

use super::admission::Admission;
use super::clock::Clock;
use super::{Ended, ServerError, failed_log, settings};
use clients::Clients;
pub(super) use data::{doubt_force_boot, note_damage, note_departure};
use data::{open_log, was_alone};
use guests::Guests;
pub(super) use guests::Stay;
use hello::{Greeting, Introduction, Purpose, STEPS_DOWN};
pub(super) use hello::{Guest, PROTOCOL_VERSION};
pub(super) use house::House;
use joining::{Acquaintances, TAKEN_OUT};
use keys::Keys;
pub(super) use keys::fault_of_certificate;
use links::{IS_THERE, Links};
pub(super) use observer::Observer;
pub(super) use orders::target;
pub(super) use relief::OtherAlarms;

/// How often nodes tell each other that they are there.
const BEAT: Duration = Duration::from_millis(100);
/// Beats between two reports of a node.
const REPORT_BEATS: u64 = 10;
/// Beats between two words about clients that are closed: the API waits a second for the answer.
const CLOSED_BEATS: u64 = 5;
/// Beats between two attempts to write a damaged file anew.
const REPAIR_BEATS: u64 = 300;
/// How often the node that leads looks at how all are.
const OVERSIGHT: Duration = Duration::from_millis(250);
/// Beats without a node that leads after which that is told.
const LEADERLESS_BEATS: u64 = 50;
/// Beats without a node that leads, and without most voters, after which requests wait for none.
const MINORITY_BEATS: u64 = 30;
/// How long a full disk is left alone.
const RETRY: Duration = Duration::from_millis(100);
/// How long a node that stops waits until another one leads.
const HAND_OVER: Duration = Duration::from_secs(3);
/// How long clients have to hear that their node begins anew. Who has not by then loses the connection without a word.
const SEEING_OFF: Duration = Duration::from_millis(200);
/// Nodes that are known, at most.
const NODES_MAX: usize = 64;

/// See the module's documentation.
pub(super) struct Cluster {
    itself: Weak<Self>,
    clock: Clock,
    /// Where nodes speak with each other: whatever clients ask for, they are heard.
    runtime: Handle,
    /// Where requests over HTTP are answered.
    http: Handle,
    /// Where everything else runs.
    others: Handle,
    /// Its name and the address where others reach it.
    own: (String, String),
    process: u64,
    keys: ArcSwap<Keys>,
    acquaintances: Acquaintances,
    allegiance: divergence::Allegiance,
    /// Nodes whose logs have diverged from this one, with their addresses.
    diverged: Mutex<BTreeMap<String, String>>,
    claimants: divergence::Claimants,
    detector: Mutex<Detector>,
    pub(super) journal: Arc<Journal>,
    pub(super) log: Log,
    unasked: excerpts::Unasked,
    disk: Arc<Disk>,
    /// What the node that leads sends cannot be written, whatever the system says of free space.
    is_unwritable: AtomicBool,
    /// Until then (milliseconds) it is known to have failed to open a broker.
    unfit_until: AtomicU64,
    waits: stall::Waits,
    /// The term and the position of the leader's last entry when this process first heard of that: so much it has missed.
    goal: std::sync::OnceLock<(u64, u64)>,
    links: Links,
    trunks: trunks::Trunks,
    clients: Clients,
    guests: Guests,
    /// For the connections on which nodes of earlier releases pass their clients on while this one leads, and for those of HTTP.
    guest_places: Arc<Admission>,
    caller_places: callers::Callers,
    reading: readers::Reading,
    samples: samples::Samples,
    hearing: hearing::Hearing,
    /// There while the broker of this node lets clients in.
    house: watch::Sender<Option<Arc<House>>>,
    /// There has been one.
    has_led: AtomicBool,
    observer: Observer,
    api: leaderless::Api,
    stand_in: stand_in::StandIn,
    /// For a while none has led, and too few voters are there for one to come.
    is_minority: AtomicBool,
    /// What the others have said of themselves, and how many entries they lacked then.
    reports: Mutex<BTreeMap<u16, (NodeReport, u64)>>,
    /// The name of the cluster and the one that stays, as this node has heard them last.
    names: watch::Sender<Option<(String, String)>>,
    reporting: observer::Reporting,
    /// Likewise from a look at their alarms until those are in force here.
    heeding: Mutex<()>,
    data_dir: PathBuf,
    /// Until then (milliseconds) no other node leads if this one does. Whoever was not running for a while finds it in the past.
    pub(super) lease: Arc<AtomicU64>,
    /// It had not all that it should have when the process began.
    began_damaged: bool,
    /// Why other nodes refuse this one, as long as they do.
    refusals: Mutex<BTreeMap<u16, String>>,
    /// This process has found the order to go on alone, and that is not void yet.
    is_forced: AtomicBool,
    /// Its data are another node's. It only asks whether that order is void, and begins anew either way.
    has_foreign_data: bool,
    /// Every address of `cluster.dns` has answered lately, if there is such a name.
    are_all_found: AtomicBool,
    /// It is about to join another cluster, and takes nobody into its own.
    is_joining: AtomicBool,
    /// It was ordered to leave this cluster, and begins anew in a moment.
    is_departing: AtomicBool,
    /// Whether the others can do without a node depends on who has left before: so one after the other.
    releasing: Semaphore,
    /// The process is to begin anew.
    begins_anew: watch::Sender<bool>,
}

/// The number of a node: it stays the same whoever joins or leaves.
fn number_of(name: &str) -> u16 {
    let number = crc32c::crc32c(name.as_bytes()) % u32::from(u16::MAX);
    // 0 is nobody.
    u16::try_from(number).unwrap_or_default() + 1
}

/// A node's name as the configuration has it.
fn short_name(name: &str) -> &str {
    name.strip_prefix("rabbit@").unwrap_or(name)
}

/// What the log has of a node besides its number.
fn label(name: &str, address: &str) -> String {
    format!("{name}={address}")
}

impl Cluster {
    /// Opens the log as one of several, and connects to the others. None for a node that is alone.
    pub(super) async fn join(
        config: &Config,
        disk: &Arc<Disk>,
        options: log::Options,
        observer: Observer,
        [http, runtime]: [&Handle; 2],
    ) -> Result<Option<Arc<Self>>, ServerError> {
        let (name, data_dir, failed) = (&config.node.name, &config.node.data_dir, |error| failed_log(config, error));
        let is_reset = data::give_up_as_ordered(data_dir).map_err(failed)?;
        let Some(address) = discovery::own_address(&observer.as_read()).await else {
            return if is_reset { data::end_reset(data_dir).map(|()| None).map_err(failed) } else { Ok(None) };
        };
        let has_foreign_data = data::check_name(data_dir, name).map_err(ServerError::Cluster)?;
        let (acquaintances, clock) = (Acquaintances::of(config, &address).map_err(failed)?, observer.clock());
        let (diverged, links) = (Mutex::new(data::diverged(data_dir).map_err(failed)?), Links::default());
        let (node, process) = (Node(number_of(name)), getrandom::u64().map_err(ServerError::Random)?);
        let founder = Members::founding(process, &[(node, &label(name, &address))]);
        let opened = open_log(data_dir, disk, options, &founder, acquaintances.founding(name, is_reset));
        let (log, writer, is_damaged) = opened.map_err(failed)?.ok_or_else(|| was_alone(data_dir))?;
        let keys = Keys::first(&config.cluster).await.map(ArcSwap::from_pointee).map_err(ServerError::Cluster)?;
        let run = |itself: &Weak<Self>| Self::errands(itself.clone(), links.clone(), Handle::current());
        let cluster = Arc::new_cyclic(|itself: &Weak<Self>| Self {
            itself: itself.clone(),
            clock,
            runtime: runtime.clone(),
            http: http.clone(),
            others: Handle::current(),
            own: (name.clone(), address),
            process,
            keys,
            acquaintances,
            allegiance: divergence::Allegiance::default(),
            diverged,
            claimants: divergence::Claimants::default(),
            detector: Mutex::new(Detector::new(node.0, clock.now().0)),
            journal: Arc::new(Journal::shared(Replica::open(node, process, log.clone(), writer), run(itself))),
            log,
            unasked: excerpts::Unasked::default(),
            disk: Arc::clone(disk),
            is_unwritable: AtomicBool::new(false),
            unfit_until: AtomicU64::new(0),
            waits: stall::Waits::default(),
            goal: std::sync::OnceLock::new(),
            links: links.clone(),
            trunks: trunks::Trunks::default(),
            clients: Clients::new(ConnectionNumbers::of_node(number_of(name), clock.now()), config),
            guests: Guests::default(),
            guest_places: observer.sockets.admission("amqp", settings::amqp_places(config).for_all_nodes()),
            caller_places: callers::Callers::new(settings::http_places(config)),
            reading: readers::Reading::new(settings::watermark(config)),
            samples: samples::Samples::default(),
            hearing: hearing::Hearing::default(),
            house: watch::Sender::default(),
            has_led: AtomicBool::new(false),
            observer,
            api: leaderless::Api::default(),
            stand_in: stand_in::StandIn::default(),
            is_minority: AtomicBool::new(false),
            reports: Mutex::default(),
            names: watch::Sender::default(),
            reporting: observer::Reporting::default(),
            heeding: Mutex::default(),
            data_dir: config.node.data_dir.clone(),
            lease: Arc::default(),
            began_damaged: is_damaged,
            refusals: Mutex::default(),
            is_forced: AtomicBool::new(data::is_force_boot_wanted(data_dir)),
            has_foreign_data,
            are_all_found: AtomicBool::new(config.cluster.dns.is_empty()),
            is_joining: AtomicBool::new(false),
            is_departing: AtomicBool::new(false),
            releasing: Semaphore::new(1),
            begins_anew: watch::Sender::default(),
        });
        cluster.begin(config).map(|()| Some(cluster))
    }

    /// What runs the errands of the journal.
    fn errands(itself: Weak<Self>, links: Links, blocking: Handle) -> impl Fn(Errand) {
        move |errand| match errand {
            Errand::Send(frame) => links.send(frame),
            Errand::Ask(question) => {
                let Some(cluster) = itself.upgrade() else { return };
                blocking.spawn_blocking(move || cluster.answer(question));
            }
        }
    }

    /// Reads the log for another node.
    fn answer(&self, question: Question) {
        allocator::reclaim();
        let begun = Instant::now();
        match question.clone().ask(&self.log) {
            Ok(answer) => {
                self.house().inspect(|house| house.shared.broker.mend_definitions());
                std::thread::sleep(answer.rest(begun.elapsed()));
                self.journal.tell(Letter::Answer(answer));
            }
            Err(error) => {
                self.journal.tell(Letter::Answer(question.unanswered()));
                tracing::error!(%error, "the log cannot be read for another node");
                self.replace_lost(&error);
            }
        }
    }

    /// Gets everything anew, if the error says that something is lost here that others have.
    fn replace_lost(&self, error: &LogError) {
        if let LogError::Damaged { are_there: true, .. } = error
            // The log knows of a beat ago.
            && self.copies(&self.members()) == Copies::There
            && note_damage(&self.data_dir).is_ok()
        {
            tracing::error!("this node gets everything anew from the others");
            self.begins_anew.send_replace(true);
        }
    }

    /// Listens for other nodes, connects to them, and looks after their clients and its own.
    fn begin(self: &Arc<Self>, config: &Config) -> Result<(), ServerError> {
        for address in &config.cluster.listen {
            let _entered = self.runtime.enter();
            let listening = Listening { key: "cluster.listen", address: *address };
            let (listener, bound) = super::listener::open(listening, config.amqp.backlog)?;
            self.observer.sockets.add(Listener::CLUSTERING, bound);
            self.runtime.spawn(links::accept(Arc::clone(self), listener));
        }
        for (name, address) in self.acquaintances.all() {
            if self.clashes(name) {
                return Err(ServerError::Cluster(format!(
                    "the name {name:?} comes to the number of another one: choose another name"
                )));
            }
            self.meet(name, address);
        }
        self.log.set_replicas(Box::new(excerpts::Others::new(self)));
        let itself = self.itself.clone();
        let lost = move |error: &LogError| itself.upgrade().iter().for_each(|cluster| cluster.replace_lost(error));
        if !(self.is_damaged() && self.log.is_broken(ALL)) {
            self.observer.scrubber.start(self.log.clone(), &config.storage, lost).map_err(ServerError::Thread)?;
        }
        if let Some(listen) = config.cluster.listen.first().filter(|_| !config.cluster.dns.is_empty()) {
            self.others.spawn(discovery::search(Arc::clone(self), config.cluster.dns.clone(), listen.port()));
        }
        if config.cluster.certificate_file.is_some() {
            self.others.spawn(keys::renew(Arc::clone(self), config.cluster.clone()));
        }
        self.others.spawn(Arc::clone(self).force_boot());
        self.others.spawn(Arc::clone(self).withdraw_at_stop());
        if self.has_foreign_data {
            self.journal.tell(Letter::Withdraw);
        } else {
            self.others.spawn(Arc::clone(self).note_belonging());
        }
        self.others.spawn(Arc::clone(self).recall_names());
        self.others.spawn(Arc::clone(self).remove_snapshots());
        self.others.spawn(Arc::clone(self).keep_stand_in());
        self.runtime.spawn(Arc::clone(self).watch());
        self.runtime.spawn(Clients::attend(Arc::clone(self)));
        Ok(())
    }

    /// Whether this node takes no part: what it has is not what it should have. One that was only unfinished may have got the rest since.
    fn is_damaged(&self) -> bool {
        self.began_damaged && !self.has_led.load(Ordering::Relaxed) && !data::is_whole(&self.log)
    }

    fn now_ms(&self) -> u64 {
        self.clock.now().0
    }

    fn name_of(&self, node: Node) -> String {
        self.links.name_of(node.0).unwrap_or_else(|| self.own.0.clone())
    }

    /// Whether another name that is known has the number of this one.
    fn clashes(&self, name: &str) -> bool {
        let number = number_of(name);
        let known =
            self.links.name_of(number).or_else(|| (number == number_of(&self.own.0)).then(|| self.own.0.clone()));
        known.is_some_and(|known| known != name)
    }

    /// There is a node with that name, at that address: this one connects to it.
    fn meet(&self, name: &str, address: &str) {
        if name == self.own.0 || self.clashes(name) || self.links.nodes().len() >= NODES_MAX {
            return;
        }
        if let (Some(frames), Some(itself)) = (self.links.add(name, address), self.itself.upgrade()) {
            let node = number_of(name);
            self.detector.lock().meet(node);
            // Nobody has heard of it yet.
            self.journal.tell(Letter::Gone(Node(node)));
            if !self.has_foreign_data {
                self.runtime.spawn(links::connect(itself, node, frames));
            }
        }
    }

    /// The same by what others say, or the log: that may be older than the word of a node that is there.
    fn hear_of(&self, name: &str, address: &str) {
        if self.detector.lock().process_of(number_of(name)).is_none() {
            self.meet(name, address);
        }
    }

    /// How this node introduces itself.
    fn introduction(&self) -> Introduction {
        let (name, address) = self.own.clone();
        let members = self.members();
        Introduction {
            name,
            address,
            process: self.process,
            cluster: members.id(),
            is_empty: Past::of(&self.log) == Past::Nothing,
            time_ms: Some(self.now_ms()),
            has_leader: self.leader().is_some(),
            forced_at: self.forced_at(),
            whole_at: self.whole_at(),
            since: self.since(),
            joins: self.destination(&members),
        }
    }

    fn members(&self) -> Members {
        self.log.group(ALL).as_ref().map(Members::of_group).unwrap_or_default()
    }

    /// Whether another node is to be let in.
    ///
    /// # Errors
    ///
    /// What it is told.
    fn judge(&self, greeting: &Greeting) -> Result<(), String> {
        greeting.check_version()?;
        let Introduction { name, process, is_empty, .. } = &greeting.from;
        let node = number_of(name);
        if greeting.guest.as_ref().and_then(|guest| guest.leader).is_some_and(|leader| leader != self.process) {
            return Err("this is another process than the one that the client is meant for".to_owned());
        }
        if *process == self.process {
            return Err("that is this node itself: its address is known under another name, by cluster.peers or as node.name has changed".to_owned());
        }
        if greeting.to.is_some_and(|meant| meant != number_of(&self.own.0)) {
            return Err(links::other_name(&self.own.1, &self.own.0));
        }
        if *name == self.own.0 {
            return Err(format!("both nodes have the name {name}: node.name has to be another one"));
        }
        if self.clashes(name) {
            return Err(format!("the name {name} comes to the number of another node: choose another node.name"));
        }
        self.check_data(greeting)?;
        self.follow_named(&greeting.from);
        joining::check_destinations(&self.introduction(), &greeting.from)?;
        if !is_empty && self.has_taken_out(node) {
            return Err(format!(
                "{name} {TAKEN_OUT}: to take it in again, start it with an empty node.data_dir if it has cluster.peers or cluster.dns; otherwise reset it, and use join_cluster. \
                 If it was not, but had another node.name before, give it that again"
            ));
        }
        joining::check_successor(&self.members(), &greeting.from)?;
        if self.is_joining() {
            return Err(format!("{} is about to join another cluster itself", self.own.0));
        }
        match greeting.purpose {
            Purpose::Frames => {}
            // It asks whether it could join.
            Purpose::Order if *is_empty => {}
            Purpose::Claims | Purpose::Order | Purpose::Excerpts => return Ok(()),
            Purpose::Trunk { serial, is_new } => return self.trunks.check((node, *process), serial, is_new),
            Purpose::Relay | Purpose::Http | Purpose::Local | Purpose::Stream | Purpose::Definitions => {
                return self.house_for(greeting.guest.as_ref()).map(drop);
            }
        }
        // One that was taken in later has the place, although the log here may not say so yet.
        let other_since = self.reports.lock().get(&node).and_then(|(report, _)| report.since);
        let is_successor = other_since.is_some() && greeting.from.since > other_since;
        if !is_successor && self.detector.lock().has_other(node, *process) {
            return Err(format!("another process with the name {name} {IS_THERE}"));
        }
        Ok(())
    }

    fn house(&self) -> Option<Arc<House>> {
        self.house.borrow().clone()
    }

    /// The broker that is to let in what a node passes on.
    ///
    /// # Errors
    ///
    /// Why there is none.
    fn house_for(&self, guest: Option<&Guest>) -> Result<Arc<House>, String> {
        let house = self.house().filter(|house| !house.shared.broker.is_stopping()).ok_or("this node does not lead")?;
        if guest.and_then(|guest| guest.term).is_some_and(|term| term != house.term) {
            return Err("this node leads in another term than the one that the client is meant for".to_owned());
        }
        Ok(house)
    }

    /// Whether this node leads, and another one, which has data, does not belong to the cluster.
    fn has_taken_out(&self, node: u16) -> bool {
        self.house().is_some() && self.members().of(Node(node)).is_none()
    }

    pub(super) fn connection_numbers(&self) -> ConnectionNumbers {
        self.clients.numbers().clone()
    }

    fn tell(&self, change: Change) {
        match change {
            Change::Gone(node) => {
                self.journal.tell(Letter::Gone(node));
                // Its claims may be the last that are waited for.
                self.hearing.claimed.notify_one();
            }
            Change::Back(node, process) => {
                tracing::info!(node = self.name_of(node), "another node is there");
                self.journal.tell(Letter::Back(node, process));
                // What it lacked when it last told is not what it lacks now, and checks would count on it until it tells again.
                let position = self.position();
                if let Some((report, behind)) = self.reports.lock().get_mut(&node.0) {
                    *behind = position.saturating_sub(report.position);
                }
            }
        }
    }

    /// Sends beats, looks who sends none, and sees to it that all who are to belong to the cluster do.
    async fn watch(self: Arc<Self>) {
        let (mut members, mut view) = (self.journal.members(), self.view());
        // Some may be known from the log already.
        members.mark_changed();
        let (mut leaderless, mut forming, mut told, mut with_space) = (0, 0, Members::default(), None);
        let (mut stall, mut standstill, mut heard) = (stall::Stall::default(), standstill::Standstill::default(), 0);
        for count in 0_u64.. {
            // Where clocks agree, the beats of the others come while this thread is awake.
            let mut tick = pin!(self.clock.next_multiple(if count == 0 { Duration::ZERO } else { BEAT }));
            while tokio::select! {
                () = &mut tick => false,
                // Who leads has to know that it is followed.
                changed = view.changed() => changed.is_ok(),
            } {
                self.beat(&stall);
            }
            let is_leading = matches!(self.standing(), Standing::Leads(_));
            self.look_for_stall(&mut stall, &told);
            self.look_for_standstill(&mut standstill);
            let now = self.now_ms();
            // One that is elected and commits nothing, as nobody hears it, has to find that out as well.
            let is_elected = self.leader() == Some(Node(number_of(&self.own.0)));
            let changes = self.detector.lock().tick(is_leading || is_elected, now);
            for change in changes {
                if let Change::Gone(node) = change {
                    tracing::warn!(node = self.name_of(node), "nothing is heard of another node");
                }
                self.tell(change);
            }
            self.look_after_guests(count);
            self.beat(&stall);
            self.look_at_copies();
            if self.log.group(ALL).is_none() && self.is_first(count) {
                tracing::info!("all nodes are there, and none has anything: the cluster begins");
                let founder = (Node(number_of(&self.own.0)), &*label(&self.own.0, &self.own.1));
                self.journal.tell(Letter::Found(Members::founding(self.process, &[founder])));
            }
            leaderless = if self.leader().is_some() { 0 } else { leaderless + 1 };
            self.note_leaderless(leaderless);
            forming = if self.is_forming(&told) { forming + 1 } else { 0 };
            if forming == LEADERLESS_BEATS {
                tracing::warn!("{}", self.who_is_to_begin());
            }
            if members.has_changed().unwrap_or(false) {
                let before = std::mem::replace(&mut told, members.borrow_and_update().clone());
                membership::tell_changes(&before, &told, self.acquaintances.names_nobody);
                self.look_at(&told);
            }
            // Also while it follows: learners answer a new leader before its next beat.
            self.tell_space(&mut with_space, &told);
            if is_leading {
                self.take_in(&members.borrow().clone());
            }
            // Checks go by who reaches whom.
            let heard_before = std::mem::replace(&mut heard, self.look_at_ways(now));
            if heard > heard_before {
                self.report();
            }
            self.measure_disk_before_report(count);
            if count.is_multiple_of(REPORT_BEATS) {
                self.links.read_meters(now);
                self.report();
                if stall.is_silent() {
                    // This node will not hear that another one leads, and their heartbeats are answered.
                    self.clients.cut_off();
                }
            }
            if count.is_multiple_of(REPAIR_BEATS) || heard > heard_before {
                self.log.resume_repair();
            }
            self.journal.tell(Letter::Beat);
        }
    }

    /// Notes who answers. How many do.
    fn look_at_ways(&self, now_ms: u64) -> usize {
        let detector = self.detector.lock();
        let (in_touch, answering) = (detector.in_touch(now_ms).collect::<Vec<_>>(), detector.answering(now_ms).count());
        drop(detector);
        self.links.note_answering(&in_touch, now_ms);
        answering
    }

    /// Ends clients whose process is gone, and tells nodes of links that have failed here and of clients that are closed, until they answer.
    fn look_after_guests(&self, beats: u64) {
        let Some(house) = self.house() else { return };
        let is_there =
            |node, process| process == self.process || self.detector.lock().process_of(node) == Some(process);
        self.guests.abandoned(is_there).into_iter().for_each(|id| house.forget(id, "the node of the client is gone"));
        if beats.is_multiple_of(REPORT_BEATS) {
            self.links.nodes().into_iter().for_each(|node| self.links.tell_lost(node, &self.guests.lost(node)));
        } else if beats % CLOSED_BEATS == 1 {
            // Never in the same beat: a client hears only of the latest.
            let registry = &house.shared.broker.registry;
            self.links.nodes().into_iter().for_each(|node| self.links.tell_closed(node, &registry.unheard_of(node)));
            self.clients.note_closed(registry.unheard_of(number_of(&self.own.0)));
        }
    }

    /// No node has led for so many beats.
    fn note_leaderless(&self, beats: u64) {
        if beats == 0 {
            self.api.forget(self.now_ms(), &self.others);
        } else if beats == LEADERLESS_BEATS {
            tracing::warn!("{}", self.why_nobody_leads());
        }
        let is_minority = beats >= MINORITY_BEATS && {
            let (members, alive) = (self.members(), self.detector.lock().alive().collect::<Vec<_>>());
            let is_there = |node: u16| node == number_of(&self.own.0) || alive.contains(&node);
            let (there, all) = (members.voters().filter(|it| is_there(it.node.0)).count(), members.voters().count());
            all > 0 && there <= all / 2
        };
        self.is_minority.store(is_minority, Ordering::Relaxed);
        let is_apart = self.is_turned_out() || beats >= MINORITY_BEATS && self.lacks_others_to_begin();
        self.api.note_beat(is_minority || is_apart, beats > 0 && !is_minority && !is_apart);
    }

    fn is_to_lead(&self) -> bool {
        matches!(self.standing(), Standing::Leads(_)) && !self.is_forming(&self.journal.members().borrow())
    }

    /// Tells the others that this node is there.
    fn beat(&self, stall: &stall::Stall) {
        if stall.is_silent() {
            return;
        }
        let (now, past) = (self.now_ms(), Past::of(&self.log));
        let leader = self.leader().map_or(0, |leader| leader.0);
        let status = Status { past, leads: self.house().is_some(), leader, is_fresh: self.clients.claim_nothing() };
        let beats = self.detector.lock().beats(status, now);
        self.renew_lease();
        beats.iter().for_each(|(node, beat)| self.links.beat(*node, beat));
    }

    fn renew_lease(&self) {
        // Before the members are looked at: the process may stand still in between.
        let now = self.now_ms();
        let members = self.journal.members().borrow().clone();
        let detector = self.detector.lock();
        self.lease.store(detector.lease(&members, now), Ordering::Relaxed);
    }

    /// Removes what this node has: all of it is with the others, one of whom leads.
    fn begin_with_nothing(&self) -> Result<(), ServerError> {
        // That begins with notes, also on a disk that is full.
        log::release_reserve(&*self.disk);
        self.disk.disown();
        self.remember_others().and_then(|()| data::remove_all(&self.data_dir)).map_err(|error| {
            ServerError::Cluster(format!("{}: its data cannot be removed: {error}", self.data_dir.display()))
        })
    }

    /// Returns when this node has led and does not any more, until it has stepped down.
    pub(super) async fn deposed(&self) {
        // Its sender lives as long as this.
        let _ = self.view().wait_for(|view| view.standing == Standing::Deposed).await;
    }

    /// Returns when a node that has not stepped down yet is elected again: all clients wait for it then.
    pub(super) async fn reelected(&self) {
        let own = Some(Node(number_of(&self.own.0)));
        let _ = self.view().wait_for(|view| view.standing == Standing::Deposed && view.leader == own).await;
    }

    /// Returns when the process is to begin anew: it gives up its data, or cannot go on with them.
    pub(super) async fn begins_anew(&self) {
        let _ = self.begins_anew.subscribe().wait_for(|anew| *anew).await;
    }

    /// Whether a node whose broker ends cannot just follow.
    pub(super) fn has_to_begin_anew(&self) -> bool {
        // It tells brokers apart by their processes, and would take the next one of this process for the one that its clients know.
        let earlier = self.links.nodes().into_iter().find(|node| self.links.is_before(*node, STEPS_DOWN));
        if let Some(node) = earlier.map(|node| self.name_of(Node(node))) {
            tracing::warn!(
                node,
                "this node does not lead any more: it begins anew, as another one is of an earlier release"
            );
        }
        earlier.is_some() || *self.begins_anew.borrow()
    }

    /// Nothing is left of the broker of a node that was deposed: it may have another one.
    pub(super) fn step_down(&self) {
        self.hearing.reopen();
        self.journal.step_down();
    }

    /// Tells the others how this one is.
    fn report(&self) {
        let _alone = self.reporting.turn.lock();
        let report = self.own_report();
        self.note_memory(&report);
        if self.house().is_none() {
            self.observer.tell_alarms(&report);
            if report.facts.memory_alarm {
                super::releasing::release(&self.others);
            }
        }
        if let Ok(text) = serde_json::to_vec(&report) {
            self.links.nodes().into_iter().for_each(|node| self.links.report(node, &text));
        }
    }

    /// The last entry of the common log that this node has.
    fn position(&self) -> u64 {
        self.log.group(ALL).map_or(0, |group| group.last)
    }

    fn own_report(&self) -> NodeReport {
        let serial = Some((self.process, self.reporting.begun.fetch_add(1, Ordering::AcqRel)));
        let (term, position) = self.last_entry();
        let cluster = self.house().map(|house| house.management.cluster_names());
        self.note_names(cluster.as_ref());
        let mut report = self.observer.report(self);
        report.facts.disk_alarm |= self.is_unwritable.load(Ordering::Relaxed) || self.log.is_short();
        (report.is_broken, report.awaits_repair) = (self.log.is_broken(ALL), self.log.awaits_repair());
        report.has_stalled = self.waits.has_stalled.load(Ordering::Relaxed);
        report.facts.disk_alarm |= report.has_stalled;
        report.has_failed_to_lead = cluster.is_none() && self.now_ms() < self.unfit_until.load(Ordering::Relaxed);
        if cluster.is_some() {
            let _ = self.goal.set((term, position));
        }
        report.is_catching_up =
            self.goal.get().is_none_or(|goal| (term, position) < *goal) || !data::is_whole(&self.log);
        // A broker knows how much of what is resident is free.
        report.facts.memory_alarm = self.house().map_or(report.facts.memory_alarm, |it| it.shared.alarms.are_set().0);
        let live = report.facts.log.live_bytes;
        (report.live_bytes, report.filling_bytes) = (Some(live), cluster.is_some().then_some(live));
        report.voters = cluster.is_some().then(|| self.members().voters().map(|voter| voter.node.0).collect());
        NodeReport {
            position,
            term,
            cluster,
            can_leave: self.acquaintances.names_nobody,
            since: self.since(),
            serial,
            ..report
        }
    }

    /// Another process of a node is there: what the one before had may be gone.
    pub(super) fn forget_report(&self, node: u16) {
        self.reports.lock().remove(&node);
    }

    fn note_report(&self, node: u16, report: NodeReport) {
        self.note_names(report.cluster.as_ref());
        let behind = self.position().saturating_sub(report.position);
        let alarms = |report: &NodeReport| (report.facts.memory_alarm, report.facts.disk_alarm);
        let (memory, disk) = alarms(&report);
        if self.leader() == Some(Node(node)) {
            let _ = self.goal.set((report.term, report.position));
            report.time_ms.into_iter().for_each(|time_ms| self.compare_time(time_ms));
            if let Some((keys, checksum)) = self.observer.authentication.token_keys().zip(report.token_keys) {
                keys.follow(checksum);
            }
        }
        let mut reports = self.reports.lock();
        if reports.get(&node).is_some_and(|(known, _)| report.is_before(known)) {
            return;
        }
        let values = &report.facts.leading_values;
        let is_news = reports.get(&node).is_none_or(|(known, _)| known.facts.leading_values != *values);
        let values = is_news.then(|| values.clone());
        let before = reports.insert(node, (report, behind));
        drop(reports);
        if let Some(values) = values {
            self.observer.compare_values(&self.name_of(Node(node)), &values);
        }
        if before.map(|(report, _)| alarms(&report)).unwrap_or_default() != (memory, disk) {
            tracing::warn!(node = self.name_of(Node(node)), memory, disk, "the alarms of another node have changed");
            self.heed_alarms();
        }
    }

    /// What this node is, and who leads.
    fn view(&self) -> watch::Receiver<View> {
        self.journal.view()
    }

    fn standing(&self) -> Standing {
        self.view().borrow().standing
    }

    fn leader(&self) -> Option<Node> {
        self.view().borrow().leader
    }

    /// All nodes that are known, by name.
    pub(super) fn nodes(&self) -> Vec<ClusterNode> {
        let (members, leader) = (self.members(), self.leader());
        let (alive, empty, heard): (Vec<u16>, Vec<u16>, BTreeMap<u16, u64>) = {
            let detector = self.detector.lock();
            let empty = detector.alive().filter(|node| detector.has_nothing(*node));
            (detector.alive().collect(), empty.collect(), detector.last_heard().collect())
        };
        let (is_taken_out, own_ways) = (self.is_turned_out(), self.links.unsteady());
        let (refusals, own_entry @ (_, position)) = (self.refusals.lock().clone(), self.last_entry());
        let times_ahead = self.links.times_ahead();
        let reports = self.reports.lock();
        let of_leader = leader.and_then(|leader| reports.get(&leader.0)).map_or(0, |(report, _)| report.position);
        let mut places = self.claimants.places(self.now_ms());
        let unknown: Vec<String> =
            places.keys().filter(|it| self.links.name_of(number_of(it)).is_none()).cloned().collect();
        places.extend(self.links.places().into_iter().chain([self.own.clone()]));
        let describe = |(name, address): (String, String)| {
            let (node, is_own) = (number_of(&name), name == self.own.0);
            let (report, behind) =
                reports.get(&node).cloned().map_or((None, 0), |(report, behind)| (Some(report), behind));
            let part = match members.of(Node(node)) {
                _ if leader == Some(Node(node)) => Part::Leads,
                // Its own log is not told that.
                _ if is_own && is_taken_out => Part::Outside,
                Some((_, Role::Voter)) => Part::Votes,
                Some((_, Role::Learner)) => Part::Learns,
                Some((_, Role::NonVoter)) => Part::Abstains,
                None => Part::Outside,
            };
            // Whoever has not said yet what it has may have lost all it had; then it is no voter for much longer.
            let has_lost_all = part == Part::Votes && empty.contains(&node);
            let is_heard = is_own || alive.contains(&node);
            let is_running = is_own || is_heard && report.is_some() && !has_lost_all;
            // One that is away falls behind without a word. Of one that has said nothing, nothing is known to be there.
            let behind = if is_own {
                of_leader.saturating_sub(position)
            } else if is_running {
                behind
            } else {
                position.saturating_sub(report.as_ref().map_or(0, |it| it.position))
            };
            let has_other_data =
                unknown.contains(&name) || refusals.get(&node).is_some_and(|why| why.contains(divergence::WHOSE_DATA));
            let told = report.as_ref().map(|report| report.unsteady.clone());
            let unsteady = if is_own { own_ways.clone() } else { told.unwrap_or_default() };
            let last_entry = if is_own { Some(own_entry) } else { report.as_ref().map(|it| (it.term, it.position)) };
            // An earlier release does not tell, and speaks no more than both do.
            let spoken = report.as_ref().map(|it| it.facts.protocol_version.max(self.links.version_of(node)));
            ClusterNode {
                name: format!("rabbit@{name}"),
                address,
                part,
                is_running,
                is_heard,
                heard_ms: heard.get(&node).copied(),
                has_other_data,
                refusal: refusals.get(&node).cloned(),
                protocol_version: if is_own {
                    Some(PROTOCOL_VERSION)
                } else {
                    spoken.filter(|it| is_running && *it > 0)
                },
                behind,
                time_ahead_ms: times_ahead.get(&node).copied().filter(|_| is_running).unwrap_or_default(),
                last_entry,
                report,
                unsteady,
            }
        };
        places.into_iter().map(describe).collect()
    }

    /// What this node shows to the others, unless they have a secret.
    pub(super) fn certificate(&self) -> Option<ServerCertificate> {
        self.keys.load().certificate.clone()
    }

    /// What this node says and can be told while it follows.
    pub(super) fn observer(&self) -> &Observer {
        &self.observer
    }

    /// Lets the clients of all nodes in.
    pub(super) fn open(self: &Arc<Self>, house: House) {
        let house = Arc::new(house);
        self.has_led.store(true, Ordering::Relaxed);
        self.house.send_replace(Some(Arc::clone(&house)));
        house.shared.tasks.spawn(Arc::clone(self).oversee(Arc::clone(&house)));
        house.shared.tasks.spawn(Arc::clone(self).reconcile());
        house.shared.tasks.spawn(Arc::clone(self).balance());
        house.shared.tasks.spawn(Arc::clone(self).bridge());
    }

    /// Lets nobody in any more, and tells nobody to go on here.
    pub(super) fn close(&self) {
        self.house.send_replace(None);
        self.hearing.close();
        // The next leader goes by what this node has said, which operators may have changed since.
        self.report();
    }

    /// Closes the connections of this node's clients, each with a word: it stops.
    pub(super) async fn end_clients(&self) {
        let patience = self.observer.loaded.lock().config.shutdown.timeout;
        let left = self.clients.end("broker forced connection closure with reason 'shutdown'", patience).await;
        if left > 0 {
            tracing::warn!(left, "connections did not close in time");
        }
    }

    /// The same when it begins anew.
    pub(super) async fn see_clients_off(&self) {
        self.clients.end("this node begins anew: connect again", SEEING_OFF).await;
    }

    /// This node stops while it follows, and its clients are gone.
    pub(super) fn end(&self, config: &Config) -> Result<Ended, ServerError> {
        self.journal.end().map_err(|error| failed_log(config, error))?;
        tracing::info!("stopped");
        Ok(Ended::Stopped)
    }

    /// Lets another node lead, if there is one that can.
    pub(super) async fn hand_over(&self) {
        let mut others: Vec<u16> = self.detector.lock().alive().collect();
        let heir = relief::heir(&self.nodes()).map(|(heir, _)| number_of(short_name(&heir.name)));
        others.sort_by_key(|node| Some(*node) != heir);
        let members = self.members();
        let is_voter = |node: &u16| members.voters().any(|voter| voter.node.0 == *node);
        for node in others.into_iter().filter(is_voter) {
            if self.give_way(Node(node), || self.stays(Node(node))).await {
                return self.tell_successor().await;
            }
        }
    }
}
