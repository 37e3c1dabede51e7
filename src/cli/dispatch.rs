//! Runs a command and turns its outcome into an exit code. Results go to standard output,
//! everything else to standard error.

use std::future::Future;
use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use clap::FromArgMatches;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::delivery::Verify;
use super::report::{self, Report};
use super::{Cli, Command, Dlq, Offsets, OutputFormat, ReferenceFormat, help, manual};
use crate::admin;
use crate::cli::commands;
use crate::common::diagnostic::{ConnectorFiles, Diagnostic};
use crate::common::error::{Class, Failure};
use crate::common::foreign;
use crate::common::log::LogCode;
use crate::common::text::escape_controls;
use crate::config::{Config, Connector, LoadRequest, Loaded, Notice, Problem, properties};
use crate::dry_run;
use crate::observability::{
    flush_log, has_log_filter, init_console, init_logging, print_error, print_run_error, queue_logs,
};
use crate::outbound::traces;
use crate::postgres::wait_for_closed_connections;
use crate::worker;
use crate::worker::cluster;
use crate::worker::http;

/// How long a slow reader of the log may delay the exit: normally, and after a second signal.
const LOG_FLUSH: Duration = Duration::from_secs(5);
const FORCED_LOG_FLUSH: Duration = Duration::from_millis(100);

/// Runs the command that the process's arguments name, and exits.
pub fn main() -> ! {
    let cli = help::grouped_command()
        .try_get_matches()
        .and_then(|matches| Cli::from_arg_matches(&matches))
        .unwrap_or_else(|error| exit_with_usage(&error));
    let logging = start_logging(&cli);
    let reports_json = report_format(&cli.command) == Some(OutputFormat::Json);
    let is_run = matches!(cli.command, Command::Run { .. });
    let ended = logging.and_then(|()| dispatch(cli));
    let code = ended.unwrap_or_else(|failure| {
        if is_run {
            print_run_error(failure.code(), &failure.diagnostic());
        } else {
            print_error(failure.code(), &failure.diagnostic());
        }
        if reports_json {
            // The failure itself has been told.
            drop(answer(&report::json_of_failure(&failure)));
        }
        failure.class().exit_code()
    });
    wait_for_closed_connections();
    flush_log(LOG_FLUSH);
    foreign::exit(code)
}

/// Prints the help or the version that was asked for, or else a mistake in the arguments, as any other error.
fn exit_with_usage(error: &clap::Error) -> ! {
    let text = error.to_string();
    let Some(mistake) = text.strip_prefix("error: ") else {
        error.exit()
    };
    let mut paragraphs = mistake
        .split("\n\n")
        .map(|paragraph| paragraph.split_whitespace().collect::<Vec<_>>().join(" "));
    let what = Diagnostic::new(paragraphs.next().unwrap_or_default());
    print_error(
        LogCode::ConfigInvalid,
        &paragraphs.fold(what, Diagnostic::detail),
    );
    foreign::exit(Class::Config.exit_code())
}

/// `run` always logs, and the other commands if an option or the environment asks for it.
fn start_logging(cli: &Cli) -> Result<(), Failure> {
    let Cli { logging, command } = cli;
    let is_asked = logging.log_level.is_some() || logging.log_format.is_some() || has_log_filter();
    if is_asked || matches!(command, Command::Run { .. }) {
        return init_logging(logging.level(), logging.log_format.unwrap_or_default());
    }
    // A script needs to know from when on these see its events.
    let follows_events = match command {
        Command::Shadow(_) => true,
        Command::Preview(options) => options.request().follow,
        _ => false,
    };
    init_console(follows_events || io::stderr().is_terminal())
}

/// The format of a command whose result is a [`Report`].
fn report_format(command: &Command) -> Option<OutputFormat> {
    match command {
        Command::Validate(options) | Command::Check(options) => Some(options.format),
        Command::Snapshot(options) => Some(options.format),
        Command::Offsets {
            action: Offsets::Show { format, .. },
        } => Some(*format),
        _ => None,
    }
}

fn dispatch(cli: Cli) -> Result<u8, Failure> {
    if !matches!(cli.command, Command::Run { .. } | Command::Shadow(_)) {
        crate::kafka::fail_fast_if_unreachable();
    }
    match cli.command {
        Command::Config { format } => {
            answer(&match format {
                ReferenceFormat::Md => properties::markdown(),
                ReferenceFormat::Json => format!("{:#}\n", properties::json()),
            })?;
            Ok(0)
        }
        Command::Sql { name } => answer(commands::sql::file(name.as_deref())?).map(|()| 0),
        Command::Init(request) => block_on(commands::init::init(&request, answer)),
        Command::Validate(options) => {
            let loaded = admin::validate(&options.files.request());
            report_on(loaded, options.format, |loaded| {
                loaded.notices.iter().for_each(Notice::log_as_note);
                Ok(commands::validate::report(loaded))
            })
        }
        Command::Run {
            keep_running,
            files,
        } => block_on(async {
            // Before anything else, so that a stop during start-up is a clean one too.
            let stop = CancellationToken::new();
            stop_on_signals(&stop)?;
            // Other commands log directly, in order with their prompts and results.
            queue_logs()?;
            let request = files.request();
            let Some(loaded) = stop
                .run_until_cancelled(admin::load::load_when_available(&request))
                .await
            else {
                return Ok(0);
            };
            let loaded = match loaded {
                Ok(loaded) => loaded,
                Err((code, problems)) => {
                    for problem in &problems {
                        print_run_error(code, &problem.diagnostic().redacted());
                    }
                    return Ok(Class::Config.exit_code());
                }
            };
            for notice in &loaded.notices {
                notice.log();
            }
            traces::start();
            let ended = worker::serve(loaded.config, keep_running, stop).await;
            traces::finish();
            ended
        }),
        Command::Check(options) => {
            report_on(load(&options.files.request())?, options.format, |loaded| {
                loaded.notices.iter().for_each(Notice::log_as_note);
                block_on(async { Ok(commands::checks::check(loaded).await) })
            })
        }
        Command::Status {
            connectors,
            listener,
            wait,
            format,
        } => {
            let process = commands::process::for_status(&connectors, &listener)?;
            let (text, code) = block_on(commands::status::status(&process, format, wait))?;
            answer(&text).map(|()| code)
        }
        Command::Restart {
            connector,
            listener,
        } => {
            let (text, code) = block_on(commands::restart::restart(&connector, &listener))?;
            answer(&text).map(|()| code)
        }
        Command::Snapshot(options) => {
            let report = block_on(commands::snapshot::snapshot(&options))?;
            print_report(report, options.format)
        }
        Command::Offsets { action } => match action {
            Offsets::Show { file, format } => report_on(load(&file.request())?, format, |loaded| {
                loaded.notices.iter().for_each(Notice::log);
                block_on(commands::offsets::show_offset(&loaded.config))
            }),
            Offsets::Set { file, offsets } => with(load(&file.request())?, |config| {
                let text = block_on(commands::offsets::set_offsets(config, offsets))?;
                answer(&text)
            }),
            Offsets::Reset { file, dry_run } => with(load(&file.request())?, |config| {
                answer(&if dry_run {
                    block_on(commands::offsets::preview_reset(config))?
                } else {
                    block_on(commands::offsets::reset_offset(config))?
                })
            }),
            Offsets::Adopt { file, from } => with(load(&file.request())?, |config| {
                let text = block_on(commands::offsets::adopt_offsets(config, &from))?;
                answer(&text)
            }),
        },
        Command::Preview(options) => with(load(&options.file.request())?, |config| {
            block_on(preview(config, &options.request()))
        }),
        Command::Shadow(options) => with(load(&options.file.request())?, |config| {
            block_on(async {
                let stop = CancellationToken::new();
                stop_on_signals(&stop)?;
                dry_run::shadow::shadow(config, &options.request(), &stop, answer).await
            })
        }),
        Command::Recover(options) => with(load(&options.file.request())?, |config| {
            let text = block_on(commands::delivery::recover(config, &options))?;
            answer(&text)
        }),
        Command::Verify(options) => with(load(&options.file.request())?, |config| {
            let (text, code) = block_on(verify(config, &options))?;
            answer(&text).map(|()| code)
        }),
        Command::Locate(options) => with(load_processes(&options.request())?, |config| {
            let text = block_on(commands::locate::locate(config, &options))?;
            answer(&text)
        }),
        Command::Resend(options) => with(load(&options.file.request())?, |config| {
            let ids = options.ids();
            let format = options.format;
            let (text, code) = block_on(commands::resend::resend(config, &ids, format))?;
            answer(&text).map(|()| code)
        }),
        Command::Dlq { action } => dead_letters(action),
        Command::Reconcile {
            which,
            format,
            worker,
            files,
        } => with(load(&super::request(worker, files))?, |config| {
            let request = which.into();
            block_on(commands::reconcile::reconcile(
                config, &request, format, answer,
            ))
        }),
        Command::Completions { shell } => {
            answer(&manual::completions(shell))?;
            Ok(0)
        }
        Command::ManPages { folder } => {
            manual::write_pages(&folder)?;
            Ok(0)
        }
        Command::Probe { url } => {
            // Docker reserves every code but 0 and 1 for itself.
            Ok(match http::probe(&url) {
                Ok(()) => 0,
                Err(failure) => {
                    print_error(failure.code(), &failure.diagnostic());
                    1
                }
            })
        }
    }
}

/// Returns the output and the exit code.
async fn verify(config: &Config, options: &Verify) -> Result<(String, u8), Failure> {
    let format = options.format;
    let changes = &options.changes;
    let is_outbox = config.single_source("verify")?.change_events.is_none();
    if is_outbox && changes.needs_change_events() {
        Err(Failure::config(
            "--table, --max-deletes and --delete-old-keys need a connector with change.events=true",
        ))
    } else if changes.dismiss {
        Ok((
            commands::warning::dismiss(config, changes, format).await?,
            0,
        ))
    } else if is_outbox {
        commands::delivery::verify(config, options).await
    } else {
        commands::verify_changes::verify(config, changes, options.repair, format).await
    }
}

/// Runs until it is done, a signal arrives, or the reader of its output has gone (`| head`).
async fn preview(config: &Config, request: &dry_run::PreviewRequest) -> Result<(), Failure> {
    let stop = CancellationToken::new();
    stop_on_signals(&stop)?;
    let output = |text: &str| write_result(text, || stop.cancel());
    let printed = stop.run_until_cancelled(dry_run::preview::preview(config, request, output));
    printed.await.unwrap_or(Ok(()))
}

fn dead_letters(action: Dlq) -> Result<u8, Failure> {
    match action {
        Dlq::List {
            file,
            which,
            all,
            format,
        } => with(load(&file.request())?, |config| {
            let which = which.into();
            block_on(commands::dlq::list_letters(
                config, &which, all, format, answer,
            ))
        }),
        Dlq::Show { file, which } => with(load(&file.request())?, |config| {
            block_on(commands::dlq::show_letters(config, &which.into(), answer))
        }),
        Dlq::Replay { file, which, .. } => with(load(&file.request())?, |config| {
            let text = block_on(commands::dlq::replay_letters(config, &which.into()))?;
            answer(&text)
        }),
        Dlq::Discard { file, which, .. } => with(load(&file.request())?, |config| {
            let text = block_on(commands::dlq::discard_letters(config, &which.into()))?;
            answer(&text)
        }),
    }
}

fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let files = ConnectorFiles::of_thread();
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .on_thread_start(move || {
            if let Some(files) = &files {
                files.clone().assign_to_thread();
            }
        })
        .build()
        .map_err(|error| Failure::internal("start the runtime").caused_by(error))?
        .block_on(work)
}

/// The first SIGTERM, SIGINT or SIGHUP asks for a clean stop, the second ends the process at once
/// with the code that a shell gives to a process killed by that signal.
fn stop_on_signals(stop: &CancellationToken) -> Result<(), Failure> {
    let listen = |kind| {
        signal(kind).map_err(|error| Failure::internal("listen for signals").caused_by(error))
    };
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut hangup = if ignores_hangup() {
        None
    } else {
        Some(listen(SignalKind::hangup())?)
    };
    let stop = stop.clone();
    tokio::spawn(async move {
        loop {
            let number = tokio::select! {
                _ = terminate.recv() => SignalKind::terminate().as_raw_value(),
                _ = interrupt.recv() => SignalKind::interrupt().as_raw_value(),
                () = hung_up(&mut hangup) => SignalKind::hangup().as_raw_value(),
            };
            if stop.is_cancelled() {
                flush_log(FORCED_LOG_FLUSH);
                foreign::exit(128 + number);
            }
            stop.cancel();
        }
    });
    Ok(())
}

async fn hung_up(hangup: &mut Option<Signal>) {
    match hangup {
        Some(hangup) => drop(hangup.recv().await),
        None => std::future::pending().await,
    }
}

/// Whether the process has inherited an ignored SIGHUP, as under `nohup`.
fn ignores_hangup() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = ignored.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & 1 == 1)
}

/// Loads the configuration. What is no file may be the name of a connector in the worker's cluster.
fn load(request: &LoadRequest) -> Result<Result<Loaded, Vec<Problem>>, Failure> {
    let worker = || {
        block_on(admin::load::load(&LoadRequest {
            connector_files: Vec::new(),
            ..request.clone()
        }))
    };
    if let [connector] = &request.connector_files[..]
        && !connector.exists()
        && let Some(name) = connector.to_str()
        && let Ok(worker) = worker()?
    {
        let mut definition = block_on(cluster::survey::definition(&worker.config, name))?;
        block_on(admin::load::prepare(&mut definition))?;
        return Ok(definition.resolve());
    }
    block_on(admin::load::load(request))
}

/// As [`load`], also for files of separate processes, whose worker properties may differ. The result
/// has the source's worker.
fn load_processes(request: &LoadRequest) -> Result<Result<Loaded, Vec<Problem>>, Failure> {
    let problems = match load(request)? {
        Ok(loaded) => return Ok(Ok(loaded)),
        Err(problems) => problems,
    };
    let mut each = Vec::new();
    for file in &request.connector_files {
        let connector_files = vec![file.clone()];
        match block_on(admin::load::load(&LoadRequest {
            connector_files,
            ..request.clone()
        }))? {
            Ok(loaded) => each.push(loaded),
            Err(_) => return Ok(Err(problems)),
        }
    }
    each.sort_by_key(|loaded| !matches!(loaded.config.connectors[..], [Connector::Source(_), ..]));
    let merged = each.into_iter().reduce(|mut merged, loaded| {
        merged.config.connectors.extend(loaded.config.connectors);
        merged.notices.extend(loaded.notices);
        merged
    });
    Ok(merged.ok_or(problems))
}

/// Tells what there is to tell of a configuration, and goes on if it is valid.
fn with<T: Into<Ended>>(
    loaded: Result<Loaded, Vec<Problem>>,
    go_on: impl FnOnce(&Config) -> Result<T, Failure>,
) -> Result<u8, Failure> {
    match loaded {
        Ok(loaded) => {
            name_connector_in_steps(&loaded.config);
            for notice in &loaded.notices {
                notice.log();
            }
            go_on(&loaded.config).map(|ended| ended.into().0)
        }
        Err(problems) => Ok(reject(&problems)),
    }
}

/// Prints the report on a valid configuration, or else its problems.
fn report_on(
    loaded: Result<Loaded, Vec<Problem>>,
    format: OutputFormat,
    make_report: impl FnOnce(&Loaded) -> Result<Report, Failure>,
) -> Result<u8, Failure> {
    match loaded {
        Ok(loaded) => {
            name_connector_in_steps(&loaded.config);
            print_report(make_report(&loaded)?, format)
        }
        Err(problems) => {
            if format == OutputFormat::Json {
                answer(&report::json_of_problems(&problems))?;
            }
            Ok(reject(&problems))
        }
    }
}

/// Lets the steps that this command prints name its connector. A command for several connectors
/// completes each one's steps itself.
fn name_connector_in_steps(config: &Config) {
    if let [connector] = config.connectors.as_slice() {
        config.definition.files_of(connector).assign_to_thread();
    }
}

fn print_report(report: Report, format: OutputFormat) -> Result<u8, Failure> {
    let code = report.code;
    answer(&report.render(format)).map(|()| code)
}

/// Prints the problems of a configuration, and returns the exit code.
fn reject(problems: &[Problem]) -> u8 {
    for problem in problems {
        print_error(LogCode::ConfigInvalid, &problem.diagnostic());
    }
    Class::Config.exit_code()
}

/// How a command ended that got as far as being carried out.
struct Ended(u8);

impl From<()> for Ended {
    fn from((): ()) -> Self {
        Ended(0)
    }
}

impl From<u8> for Ended {
    fn from(code: u8) -> Self {
        Ended(code)
    }
}

/// Writes a result. A reader that has gone away wants no more of it.
fn answer(text: &str) -> Result<(), Failure> {
    write_result(text, || {})
}

fn write_result(text: &str, on_closed: impl FnOnce()) -> Result<(), Failure> {
    match io::stdout()
        .lock()
        .write_all(escape_controls(text).as_bytes())
    {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Failure::internal("write the result to standard output").caused_by(error))
        }
        Err(_) => {
            on_closed();
            Ok(())
        }
        Ok(()) => Ok(()),
    }
}
