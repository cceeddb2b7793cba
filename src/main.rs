//! The `warren` program: arguments, configuration, log, exit code.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::ExitCode;
use std::sync::Arc;

use clap::Parser;
use warren::allocator::{self, Allocator};
use warren::cli::{self, Command, CommandLine, Settings};
use warren::config::Config;
use warren::ctl::Tool;
use warren::logging::Logging;
use warren::server::{Adjustments, Ended, Signals};

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;
/// How long freed memory is kept for what comes next, in milliseconds. With 10 a third of the time of a busy broker went
/// into giving memory back and getting it again; more than this makes it hardly faster, and larger.
const KEEP_FREED_MS: u16 = 50;
/// The variable by which a process knows that it begins anew, and has what it goes on with on its standard input.
const ANEW: &str = "_WARREN_ANEW";

fn main() -> ExitCode {
    allocator::keep_freed_memory(KEEP_FREED_MS);
    // A variable or an argument that is not UTF-8 is none of ours.
    let variables = std::env::vars_os();
    let environment = variables.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let mut arguments: Vec<OsString> = std::env::args_os().collect();
    let program = arguments.first().map(|program| program.to_string_lossy().into_owned()).unwrap_or_default();
    if let Some(tool) = Tool::from_program(&program) {
        let words: Vec<String> = arguments.iter().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
        return cli::run_tool(tool, &words, environment.collect());
    }
    if program.rsplit('/').next() == Some("rabbitmq-server") {
        if arguments.iter().any(|argument| argument == "-detached") {
            eprintln!("{}", cli::NOT_DETACHED);
            return ExitCode::from(cli::USAGE);
        }
        arguments.insert(1, "serve".into());
    }
    let command_line = match CommandLine::try_parse_from(arguments) {
        Ok(command_line) => command_line,
        Err(error) => {
            let _ = error.print();
            return ExitCode::from(if error.use_stderr() { cli::USAGE } else { 0 });
        }
    };
    match command_line.command() {
        Command::Serve(settings) => start(settings, environment.collect()),
        Command::Config(command) => {
            cli::run_config(command, environment.collect(), warren::server::check, warren::server::doubt)
        }
        Command::Ctl(words) => cli::run_ctl(&words, environment.collect()),
        Command::Top(words) => cli::run_top(&words, environment.collect()),
        Command::Definitions(definitions) => cli::run_definitions(&definitions, environment.collect()),
        Command::Completions { shell, program } => cli::run_completions(shell, &program),
        Command::Perf(options) => cli::run_perf(&options),
        Command::Log(command) => cli::run_log(&command),
    }
}

/// Reads the configuration, starts the log, serves.
fn start(settings: Settings, environment: Vec<(String, String)>) -> ExitCode {
    let is_anew = environment.iter().any(|(name, _)| name == ANEW);
    let sources = settings.sources(environment);
    let before: Option<Adjustments> = is_anew.then(|| serde_json::from_reader(std::io::stdin().lock()).ok()).flatten();
    let (loaded, errors) = match &before {
        Some(before) => Config::resume(&sources, before.configuration.clone()),
        None => cli::read(&sources, warren::server::check),
    };
    let mut adjustments = before.unwrap_or_default();
    adjustments.configuration.clone_from(&loaded.written);
    if !errors.is_empty() {
        return cli::refuse(&errors);
    }
    // Before the log has its thread.
    let signals = match Signals::take() {
        Ok(signals) => signals,
        Err(error) => {
            eprintln!("signals cannot be received: {error}");
            return ExitCode::FAILURE;
        }
    };
    let logging = match Logging::start(&loaded.config.log) {
        Ok(logging) => Arc::new(logging),
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::FAILURE;
        }
    };
    for note in &loaded.taken_over {
        tracing::info!("{note}");
    }
    for warning in &loaded.warnings {
        tracing::warn!("{warning}");
    }
    let outcome = warren::server::run(&loaded, &logging, &mut adjustments);
    let is_to_stop = signals.end();
    match &outcome {
        Ok(Ended::Anew) if is_to_stop => tracing::info!("stopped instead of beginning anew"),
        Ok(_) => {}
        Err(error) => tracing::error!("{error}"),
    }
    logging.finish();
    match outcome {
        Ok(Ended::Anew) if !is_to_stop => begin_anew(&adjustments),
        Ok(Ended::Anew | Ended::Stopped) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

/// The same program with the same arguments, in this process. It returns only when that is not possible.
fn begin_anew(adjustments: &Adjustments) -> ExitCode {
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    let program = match std::env::current_exe() {
        Ok(program) if program.exists() => program,
        // An update has replaced the file. When the new one runs is for the operator to say.
        Ok(_) => "/proc/self/exe".into(),
        Err(_) => name.clone().into(),
    };
    let mut command = std::process::Command::new(program);
    command.arg0(name).args(arguments).env(ANEW, "1");
    let error = adjustments.to_file().map_or_else(|error| error, |file| command.stdin(file).exec());
    eprintln!("the broker cannot begin anew: {error}");
    ExitCode::FAILURE
}
