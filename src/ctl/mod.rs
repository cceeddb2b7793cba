//! `warren ctl`, `warren top` and `warren definitions`, which also answer to the names of RabbitMQ's tools: a client of the
//! management API, over the broker's Unix socket or over HTTP. It knows the API, not the broker's insides.
//!
//! ```text
//! run ── arguments ──► verb (the table) ──► its function ──► client ──► management API
//!                                              └──► format ──► standard output
//! ```
//!
//! A verb is a row in a table (`verb.rs`) and a function in the file of its noun. A function prints its banner, asks the API and
//! prints rows; what fails is a [`error::CtlError`], which only this file prints and turns into an exit code.

#![allow(clippy::disallowed_methods, reason = "a program of its own: it reads a clock and runs its connection's task")]

mod arguments;
mod call;
mod client;
mod completions;
mod connections;
mod definitions;
mod diff;
mod erlang;
mod error;
mod format;
mod health;
mod help;
mod inspect;
mod leaderless;
mod limits;
mod lists;
mod node;
mod parameters;
mod permissions;
mod plugins;
mod policies;
mod prompt;
mod queues;
mod quorum;
mod redrive;
mod refused;
mod report;
mod secrets;
mod settings;
mod socket;
mod status;
mod streams;
mod target;
mod top;
mod topology;
mod unverified;
mod upgrade;
mod users;
mod verb;
mod verify;
mod vhosts;

use std::net::IpAddr;
use std::process::ExitCode;

use crate::printable;
use arguments::Arguments;
use call::Call;
use client::print;
use error::{CtlError, code};
use verb::{Group, Shape, Verb};

pub use completions::verb_commands;
pub use target::Surroundings;
pub use verb::Tool;

/// Runs one verb: `words` are the command line behind the program's name, or behind `warren ctl`.
pub fn run(tool: Tool, words: &[String], surroundings: &Surroundings) -> ExitCode {
    let Some(at) = Arguments::verb(words) else { return without_verb(tool, words) };
    let Some(verb) = verb::find(tool, &words[at]) else {
        eprint!("{}", help::unknown(tool, &words[at]));
        return ExitCode::from(code::USAGE);
    };
    run_verb(tool, verb, words, at, surroundings)
}

/// `warren definitions export|import|diff` and `warren top`: verbs outside of the table.
pub fn run_own(own: Own, words: &[String], surroundings: &Surroundings) -> ExitCode {
    let verb = match own {
        Own::Top => &top::VERB,
        Own::Export => &definitions::EXPORT,
        Own::Import => &definitions::IMPORT,
        Own::Diff => &diff::VERB,
        Own::Verify => &verify::VERB,
    };
    run_verb(Tool::Warren, verb, words, usize::MAX, surroundings)
}

/// Commands of the `warren` program that speak to a broker and are no verbs of `warren ctl`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Own {
    Top,
    Export,
    Import,
    Diff,
    Verify,
}

fn without_verb(tool: Tool, words: &[String]) -> ExitCode {
    let asked = words.iter().any(|word| ["--help", "-h", "-?"].contains(&word.as_str()));
    if words.iter().any(|word| word == "--version") {
        print(&format!("{}\n", env!("CARGO_PKG_VERSION")));
        return ExitCode::SUCCESS;
    }
    if asked {
        print(&help::overview(tool));
        return ExitCode::SUCCESS;
    }
    eprint!("{}", help::overview(tool));
    ExitCode::from(code::USAGE)
}

fn run_verb(tool: Tool, verb: &'static Verb, words: &[String], at: usize, surroundings: &Surroundings) -> ExitCode {
    let shape = verb.shape();
    if verb.group != Group::Help && words.iter().any(|word| word == "--help" || word == "-?") {
        print(&help::verb(tool, verb));
        return ExitCode::SUCCESS;
    }
    match attempt(tool, verb, &shape, words, at, surroundings) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tell(tool, verb, words, &error);
            ExitCode::from(error.exit_code())
        }
    }
}

fn attempt(
    tool: Tool,
    verb: &'static Verb,
    shape: &Shape,
    words: &[String],
    at: usize,
    surroundings: &Surroundings,
) -> Result<(), CtlError> {
    let arguments = Arguments::parse(words, Some(at), shape)?;
    if verb.group != Group::Help && arguments.has("help") {
        print(&help::verb(tool, verb));
        return Ok(());
    }
    arguments.count(shape)?;
    let call = Call::new(tool, verb, &arguments, surroundings)?;
    check_node(&call, surroundings)?;
    check_prefix(&call, surroundings)?;
    if arguments.has("dry-run") && !shape.options.iter().any(|(option, _)| *option == "dry-run") {
        call.banner("Dry run: nothing was done");
    } else {
        (verb.run)(&call).map_err(|error| call.for_programs(error))?;
    }
    call.end();
    client::check_printed()
}

/// Refuses a node's name beside the address or the directory of another one: the command would be carried out there.
fn check_node(call: &Call<'_>, surroundings: &Surroundings) -> Result<(), CtlError> {
    let Some(node) = call.arguments.option("node") else {
        let is_placed = call.arguments.has("uri")
            || call.arguments.has("data-dir")
            || surroundings.variable("WARREN_URI").is_some();
        let meant = surroundings.nodename.as_ref().filter(|_| !is_placed);
        return meant.map_or(Ok(()), |meant| check_node_at_hand(call, surroundings, meant));
    };
    // To RabbitMQ's tools a name without a host is one of this machine, and so is `rabbit`.
    if !node.contains('@') && node != "rabbit" && !call.node().ends_with(&format!("@{node}")) {
        let named = call.whole_name(node);
        if named != node {
            return Err(CtlError::BadArgument(format!(
                "{} is the address of {}, not of {named}",
                call.client.target.name(),
                call.node()
            )));
        }
    }
    check_host(call, surroundings, node)?;
    let (place, host) = match (call.arguments.option("uri"), call.arguments.option("data-dir")) {
        (Some(_), _) => {
            let host = node.split_once('@').map(|(_, host)| host).filter(|host| *host != "localhost");
            (format!("{} is the address", call.client.target.name()), host)
        }
        (None, Some(data_dir)) => {
            (format!("{data_dir} is the data directory"), target::remote_host(node, "").or_else(|| member(call, node)))
        }
        (None, None) if surroundings.variable("WARREN_URI").is_some() => {
            ("WARREN_URI is the address".to_owned(), named_here(call, surroundings, node))
        }
        (None, None) => return check_node_at_hand(call, surroundings, node),
    };
    if host.is_some_and(|host| !call.node().ends_with(&format!("@{host}"))) {
        return Err(CtlError::BadArgument(format!("{place} of {}, not of {node}", call.node())));
    }
    Ok(())
}

/// Refuses another node that answers at the usual port of the host which is named, as one does where several share a machine.
fn check_host(call: &Call<'_>, surroundings: &Surroundings, meant: &str) -> Result<(), CtlError> {
    let is_placed = call.arguments.has("uri") || call.arguments.has("data-dir");
    let host = target::remote_host(meant, &surroundings.node).filter(|_| !is_placed);
    // An address is no name of a node.
    let Some(host) = host.filter(|host| host.parse::<IpAddr>().is_err() && !host.contains(':')) else { return Ok(()) };
    let found = call.node();
    if found.split(['@', '.']).nth(1) == host.split('.').next() {
        return Ok(());
    }
    let place = call.client.target.name();
    Err(CtlError::BadArgument(format!("{place} is the address of {found}, not of {meant}: use --data-dir or --uri")))
}

/// `RABBITMQ_NODENAME` tells a server what it is called, and a tool whom to ask: that need not be the node whose data directory is at hand.
fn check_node_at_hand(call: &Call<'_>, surroundings: &Surroundings, meant: &str) -> Result<(), CtlError> {
    let Some(host) = named_here(call, surroundings, meant) else { return Ok(()) };
    match call.found_node().filter(|found| !found.ends_with(&format!("@{host}"))) {
        Some(found) => Err(CtlError::BadArgument(format!(
            "the node here is {found}, not {meant}: name the one that is meant with --data-dir or --uri"
        ))),
        None => Ok(()),
    }
}

/// What is behind the @ of a name that has led to the node at hand, if that node has to be called so.
fn named_here<'a>(call: &Call<'_>, surroundings: &Surroundings, meant: &'a str) -> Option<&'a str> {
    match target::remote_host(meant, "") {
        Some(host) => (host == surroundings.node).then_some(host),
        None => member(call, meant),
    }
}

/// The same for the name of this host. It stands for any node here, unless a member is called so: hosts are renamed, and disks moved.
fn member<'a>(call: &Call<'_>, meant: &'a str) -> Option<&'a str> {
    meant.split_once('@').map(|(_, host)| host).filter(|host| call.client.knows_node(&format!("rabbit@{host}")))
}

/// Refuses what RabbitMQ calls a second node of this machine, such as `hare@localhost`: the command would be carried out by the first.
fn check_prefix(call: &Call<'_>, surroundings: &Surroundings) -> Result<(), CtlError> {
    let Some(node) = call.arguments.option("node") else { return Ok(()) };
    let is_placed = call.arguments.has("uri")
        || call.arguments.has("data-dir")
        || target::remote_host(node, &surroundings.node).is_some();
    let prefix = node.split_once('@').map_or(node, |(prefix, _)| prefix);
    // A name without a host may be that of another node, with a slip in it.
    if is_placed && node.contains('@')
        || surroundings.nodename.as_ref().is_some_and(|name| name.split('@').next() == Some(prefix))
        || prefix == "rabbit"
        || call.node().split('@').any(|part| part == prefix)
    {
        return Ok(());
    }
    let advice = if is_placed { "if that one is meant, leave out -n" } else { "name another with --data-dir or --uri" };
    Err(CtlError::BadArgument(format!("the node here is {}, not {node}: {advice}", call.node())))
}

/// Prints an error; one about the command line comes with the usage.
fn tell(tool: Tool, verb: &Verb, words: &[String], error: &CtlError) {
    match error {
        CtlError::Silent { .. } => {}
        CtlError::Usage(_) | CtlError::BadArgument(_) => {
            eprintln!("Error (argument validation): {}", printable::lines(&error.to_string()));
            eprintln!("Arguments given:\n\t{}\n", words.join(" "));
            eprintln!("Usage\n\n{}", verb.usage_line(tool));
        }
        error => eprintln!("{}", printable::lines(&error.to_string())),
    }
}
