//! `highwater run`: a pipeline on threads, on processes of this machine, or on several machines.

mod background;
mod catalogs;
pub(in crate::cli) mod child_process;
mod choices;
mod fencing;
pub(in crate::cli) mod metrics;
mod printing;
pub(in crate::cli) mod progress;
mod refused_copies;
mod repairs;
pub(in crate::cli) mod requested_repairs;
mod stale_secrets;
pub(in crate::cli) mod supervisor;
mod version;

use super::default_store;
use super::definition::{Definition, Planned, read};
use super::run::background::Jobs;
use super::run::metrics::MetricsArguments;
use super::run::progress::{Progress, REFRESH, relay};
use super::run::requested_repairs::{TakenRequests, skip_command};
use super::run::supervisor::supervise;
use crate::cli::shell::ask::SessionThread;
use crate::cli::shell::format::Format;
use crate::cli::signals::Signals;
use crate::resume::Purpose;
use clap::Args;
use highwater_broker::{self as broker, Broker};
use highwater_builtin::extensions::Extensions;
use highwater_checkpoint::log::{Attempt, Order, Origin, Starter};
use highwater_checkpoint::store::Store;
use highwater_checkpoint::worked::VersionDigest;
use highwater_core::error::{Cause, Error, ErrorKind, Result};
use highwater_core::terminal::visible;
use highwater_core::time::{Clock, Epoch, PollInterval, SystemClock};
use highwater_core::tls::Tls;
use highwater_core::{fail, loopback};
use highwater_functions::python::preload;
use highwater_plan::mirrors::Mirror;
use highwater_plan::{Action, Connectors, Plan};
use highwater_runtime::mesh::{self, Deadlines, Identity, Membership, Rendezvous, Secret};
use highwater_runtime::metrics::Role;
use highwater_runtime::process::memory::release_memory_of_start;
use highwater_runtime::process::spawn::{Assignment, Children, spawn_with_errors, start_ticks};
use highwater_runtime::{self as runtime, Environment, Running, StartFrom, StartOptions, Workers};
use highwater_server::attempt::memory;
use highwater_server::child::{self, BROKER_ENV, host, known_suspect, root_process, watch_supervisor, write_suspect};
use highwater_server::definition::ordered_start::OrderedStart;
use highwater_server::definition::start_options::StartOptions as StartFlags;
use std::ffi::OsString;
use std::io::IsTerminal;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Interval at which the end of a run is polled.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Time that child processes may take to end after the workers of their parent.
const CHILD_EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `run`.
#[derive(Debug, Args)]
pub struct Arguments {
    #[command(flatten)]
    definition: Definition,
    /// Worker threads in each process
    #[arg(long, short, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    workers: u16,
    /// Processes on this machine; with --hosts, they take consecutive addresses of the file
    #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1024))]
    processes: u16,
    /// Run on several machines. The file lists the HOST:PORT of each process, and must be the same on all machines
    #[arg(long, value_name = "FILE", requires = "process")]
    hosts: Option<PathBuf>,
    /// Index of this process's address in the hosts file, from 0
    #[arg(long, value_name = "I", requires = "hosts")]
    process: Option<usize>,
    /// Address to listen on, if it differs from this process's address in the hosts file
    #[arg(long, value_name = "HOST:PORT", requires = "hosts")]
    bind: Option<String>,
    /// File with the secret that the processes share, as 64 hex digits; alternatively set HIGHWATER_MESH_SECRET
    #[arg(long, value_name = "FILE", requires = "hosts")]
    secret_file: Option<PathBuf>,
    /// Encrypt connections between machines, using ca.pem, cert.pem and key.pem in this directory; required beyond loopback
    #[arg(long, value_name = "DIR", requires = "hosts")]
    tls: Option<PathBuf>,
    /// Send rows between machines without TLS, so that anyone on the network can read and change them
    #[arg(long, requires = "hosts", conflicts_with = "tls")]
    insecure: bool,
    /// Time to wait for the other processes to connect
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = humantime::parse_duration)]
    connect_timeout: Duration,
    /// Time after which a process that does not respond is considered dead
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = humantime::parse_duration)]
    peer_timeout: Duration,
    #[command(flatten)]
    start_flags: StartFlags,
    /// Start from an earlier checkpoint; output that was published after it is published again
    #[arg(long, value_name = "EPOCH", help_heading = "Checkpoints", conflicts_with_all = ["from_savepoint", "reprocess"])]
    fall_back_to: Option<Epoch>,
    /// A server passes this in place of the flags of a start
    #[arg(long, default_value = "{}", hide = true)]
    ordered_start: OrderedStart,
    /// Exit after a failure, instead of restarting from the last checkpoint
    #[arg(long, help_heading = "Checkpoints")]
    no_restart: bool,
    /// Query materialized views while the pipeline runs: read SELECT, SUBSCRIBE and SHOW VIEWS from standard input, and stop when it is closed
    #[arg(long)]
    ask: bool,
    /// Format of the rows that it prints
    #[arg(long, value_enum, default_value_t = Format::Auto, conflicts_with = "ask")]
    format: Format,
    #[command(flatten)]
    metrics: MetricsArguments,
    /// Do not show the progress line, even on a terminal
    #[arg(long)]
    no_progress: bool,
}

/// The role of this process in the run.
enum ProcessRole {
    /// The only process.
    Single,
    /// Process 0 on this machine, which has started the others.
    Parent(Children),
    /// A process that the first one on its machine has started.
    Child,
    /// This machine's first process of a run on several machines, which has started the machine's other processes.
    Host(Children),
}

/// Runs the pipeline. Statements of `--ask` may call the functions of `extensions`.
pub fn run(mut arguments: Arguments, connectors: &dyn Connectors, extensions: &Extensions) -> Result<()> {
    if let Some(first_start) = arguments.start_flags.kept()? {
        arguments.ordered_start.first_start = first_start;
    }
    let clock: Arc<dyn Clock> = Arc::new(SystemClock::default());
    let assignment = Assignment::from_env()?;
    let signals = Signals::listen(assignment.is_some(), &clock)?;
    let version = arguments.definition.digest();
    let connectors = &printing::Printing { connectors, format: arguments.format };
    let result = run_version(&arguments, version.clone(), assignment, signals, connectors, extensions, clock);
    if let Some(version) = version.filter(|_| result.as_ref().is_err_and(Error::is_external)) {
        child::write_refused(&version);
    }
    result.map_err(|error| if error.is_replan() { child::exit_to_replan(error) } else { error })
}

/// Plans the definition, and then supervises its runs or is one itself.
fn run_version(
    arguments: &Arguments,
    version: Option<VersionDigest>,
    assignment: Option<Assignment>,
    signals: Signals,
    connectors: &dyn Connectors,
    extensions: &Extensions,
    clock: Arc<dyn Clock>,
) -> Result<()> {
    let supervised = assignment.is_none() && watch_supervisor()?;
    let standalone = assignment.is_none() && !supervised;
    let may_supervise = standalone && arguments.allows_restarts();
    let (Planned { plan, origin }, name_found) = arguments.plan(may_supervise, connectors)?;
    if standalone {
        default_store::prepare(&plan, &arguments.definition.file, arguments.hosts.is_some())?;
    }

    let attempt = child::attempt()?;
    let broker = if standalone && plan.needs_embedded_broker() { Some(embedded_broker(arguments)?) } else { None };
    let address = broker.as_ref().map(Broker::address);
    if may_supervise && plan.settings.checkpoint_store.is_some() {
        let timer = version::refusal_timer(&arguments.definition);
        return supervise(&plan, address.as_deref(), &clock, signals, timer);
    }

    // only now, so that a supervisor waits for a store that does not answer
    name_found?;
    let on_machine = assignment.as_ref().map_or(0, |child| child.process);
    let process = Process {
        arguments,
        connectors,
        extensions,
        clock,
        on_machine,
        number: arguments.process.unwrap_or_default() + on_machine,
        attempt,
        broker: address.or_else(|| std::env::var(BROKER_ENV).ok()),
        mirrors: if assignment.is_none() { plan.mirrors.clone() } else { Vec::new() },
    };
    process.run(plan, origin, version, assignment, signals)
}

/// This process, once it is known to run workers.
struct Process<'a> {
    arguments: &'a Arguments,
    connectors: &'a dyn Connectors,
    extensions: &'a Extensions,
    clock: Arc<dyn Clock>,
    /// Its number among the processes of its machine, and among all.
    on_machine: usize,
    number: usize,
    /// The server's attempt that it belongs to.
    attempt: Option<Attempt>,
    /// The address of the embedded broker.
    broker: Option<String>,
    /// The mirrors that it watches.
    mirrors: Vec<Mirror>,
}

impl Process<'_> {
    /// Joins the other processes, starts the workers and the jobs beside them, and waits for their end.
    fn run(
        &self,
        plan: Plan,
        origin: Origin,
        version: Option<VersionDigest>,
        assignment: Option<Assignment>,
        signals: Signals,
    ) -> Result<()> {
        let Process { arguments, clock, .. } = self;
        fail::set_process(self.number);
        if self.number == 0 {
            let flink_note = arguments.definition.flink_note();
            flink_note.iter().chain(&plan.warnings).for_each(|warning| tracing::warn!("{}", visible(warning)));
        }
        let listener = arguments.metrics.open(self.on_machine)?;
        let live = assignment.is_none() && arguments.shows_progress_line(&plan);
        let explain = |error| catalogs::explain(error, &self.mirrors);
        let joined = join(arguments, assignment, &plan, self.attempt.as_ref(), self.broker.as_deref(), live, clock);
        let (workers, role) = joined.map_err(explain)?;

        let mut plan = choices::agree(plan, &workers, &arguments.definition, self.connectors)?;
        self.check_code(&plan)?;
        let store = self.open_store(&plan)?;
        let mut start_options = self.start_options(&plan, &origin)?;
        let own_store = store.as_ref().filter(|_| self.attempt.is_none());
        let requests = own_store.map(|store| TakenRequests::take(store, &mut start_options)).transpose()?;
        let interactive = arguments.ask && !matches!(role, ProcessRole::Child);
        let known = interactive.then(|| arguments.definition.with_functions(self.extensions)).transpose()?;

        let processes = if matches!(role, ProcessRole::Single) { 1 } else { usize::from(arguments.processes) };
        let own_limit = plan.settings.memory_limit;
        memory::set_first_share(own_limit, processes);
        plan.settings.memory_limit = own_limit.or_else(memory::default_limit);
        arguments.share_sinks(&mut plan);
        let order = start_options.order.clone();
        let jobs = Jobs { plan: plan.clone(), store, version, listener, processes, own_limit, order };

        signals.starting();
        let running = self.start(plan, workers, start_options, &role).map_err(explain);
        let running = running.inspect_err(|error| requests.iter().for_each(|taken| taken.finish(0, Some(error))))?;
        let run_control = running.control();
        requests.iter().try_for_each(|taken| taken.watch(Arc::clone(&run_control)))?;
        let jobs = jobs.start(self, &running)?;
        let session = known.map(|known| SessionThread::start(running.views(), &run_control, known)).transpose()?;
        signals.running(Arc::clone(&run_control), session.as_ref().map(SessionThread::control));

        let result = wait_with_progress(running, &role, live, clock, &explain);
        requests.iter().for_each(|taken| taken.finish(run_control.generation(), result.as_ref().err()));
        jobs.finish(&result);
        signals.close();
        if let Some(suspect) = run_control.suspect() {
            write_suspect(&suspect);
        }
        let session_result = session.map_or(Ok(()), |session| session.end(&result));
        role.end(result.and(session_result))
    }

    fn check_code(&self, plan: &Plan) -> Result<()> {
        self.arguments.definition.check_requirements(plan)?;
        // a version that this node cannot run must fail before its first checkpoint, so that it is rolled back
        if self.attempt.is_some() { preload::load_all() } else { Ok(()) }
    }

    /// Only process 0 looks for requests in the store: another one could pass a drain on only as a stop.
    fn open_store(&self, plan: &Plan) -> Result<Option<Store>> {
        let (Some(location), 0) = (&plan.settings.checkpoint_store, self.number) else { return Ok(None) };
        let store = Store::open(location, &plan.settings.name)?;
        fencing::expect_conditional_writes(&store).map(|()| Some(store))
    }

    fn start_options(&self, plan: &Plan, origin: &Origin) -> Result<StartOptions> {
        let definition = &self.arguments.definition;
        let mut options = self.arguments.start_options(origin.clone(), self.attempt.clone(), self.connectors)?;
        let command = skip_command(definition, plan, origin, &options.repairs.skips, self.attempt.is_some());
        options.repairs.command = Some(command);
        options.has_default_store = default_store::is_used(plan, &definition.file);
        Ok(options)
    }

    fn start(&self, plan: Plan, workers: Workers, start_options: StartOptions, role: &ProcessRole) -> Result<Running> {
        let embedded_broker = self.broker.clone();
        let environment = Environment { embedded_broker, start_options, ..Environment::new(Arc::clone(&self.clock)) };
        let running = match child::follower() {
            Some(number) => runtime::start_follower(plan, workers, environment, number),
            None => runtime::start_with(plan, workers, environment),
        };
        running.map_err(|error| match role {
            ProcessRole::Parent(children) => children.explain_start(error),
            _ => error,
        })
    }
}

impl ProcessRole {
    /// The result of the command, for the `result` of this process's workers.
    fn end(self, result: Result<()>) -> Result<()> {
        match (result, self) {
            // process 0 knows of the failure and reports it for all
            (Err(_), ProcessRole::Child) => std::process::exit(0),
            (result, ProcessRole::Parent(children) | ProcessRole::Host(children)) => {
                result.and_then(|()| children.wait(CHILD_EXIT_TIMEOUT))
            }
            (result, _) => result,
        }
    }
}

impl Arguments {
    /// The checked plan, and the error if the name under which a server has run the pipeline could not be looked up.
    fn plan(&self, may_supervise: bool, connectors: &dyn Connectors) -> Result<(Planned, Result<()>)> {
        let purpose = Purpose::of_start(self.ordered_start.first_start.recompute);
        let from = &self.start_from();
        let planned = if may_supervise {
            version::plan_with_retries(&self.definition, from, connectors)?
        } else {
            self.definition.planned_as_run(purpose, from, connectors)?
        };
        let (planned, name_found) = match self.definition.replanned_as_on_server(&planned, purpose, from, connectors) {
            Ok(renamed) => (renamed.unwrap_or(planned), Ok(())),
            Err(error) => (planned, Err(error)),
        };

        planned.plan.check()?;
        self.refuse_without(planned.plan.settings.checkpoint_store.is_some())?;
        self.check_interactive(&planned.plan)?;
        Ok((planned, name_found))
    }

    /// True if the terminal is free for a line that is redrawn.
    fn shows_progress_line(&self, plan: &Plan) -> bool {
        let prints_rows = std::io::stdout().is_terminal() && plan.sinks().any(|(_, sink)| sink.connector == "print");
        !self.no_progress && !self.ask && std::io::stderr().is_terminal() && !prints_rows
    }

    /// True if a pipeline with checkpoints is to run under a supervisor.
    fn allows_restarts(&self) -> bool {
        !self.no_restart && !self.ask && self.hosts.is_none() && self.definition.file != Path::new("-")
    }

    /// Refuses options about checkpoints if the pipeline has none.
    fn refuse_without(&self, stored: bool) -> Result<()> {
        let first = &self.ordered_start.first_start;
        let given = [
            (first.from_savepoint.is_some(), "--from-savepoint"),
            (self.fall_back_to.is_some(), "--fall-back-to"),
            (first.reprocess.is_some(), "--reprocess"),
            (first.allow_dropped_state, "--allow-dropped-state"),
            (first.from_now, "--from-now"),
            (first.recompute, "--recompute"),
            (!first.refill.is_empty(), "--refill"),
            (first.accept_gap, "--accept-gap"),
            (first.skip_refused, "--skip-refused"),
            (!first.reset_watermark.is_empty(), "--reset-watermark"),
            (first.write_again, "--write-again"),
            (first.take_over, "--take-over"),
        ];
        match given.into_iter().find(|(given, _)| *given && !stored) {
            Some((_, name)) => Err(Error::invalid(format!("{name} needs checkpoints, and the pipeline has none"))
                .help("SET 'checkpoint_store' to a directory")),
            None => Ok(()),
        }
    }

    /// Treats the sinks whose targets the pipeline's project lists as shared as if they had the option `sink.shared`.
    fn share_sinks(&self, plan: &mut Plan) {
        let listed = &self.ordered_start.first_start.shared_sinks;
        for id in 0..plan.steps.len() {
            // A mutable borrow discards the derived properties of steps, so only these are borrowed.
            let is_listed = matches!(&plan.steps[id].action, Action::Sink(sink) if listed.contains(&sink.table));
            if is_listed && let Action::Sink(sink) = &mut plan.steps[id].action {
                sink.is_shared = true;
            }
        }
    }

    /// Refuses `--ask` if there is no view to query, or no way to read statements.
    fn check_interactive(&self, plan: &Plan) -> Result<()> {
        if !self.ask {
            return Ok(());
        }
        if plan.views().next().is_none() {
            return Err(Error::invalid("--ask queries materialized views, and the pipeline has none")
                .help("declare one: CREATE MATERIALIZED VIEW name AS SELECT …"));
        }
        if self.definition.file == Path::new("-") {
            return Err(Error::invalid("standard input cannot be both the definition and the statements of --ask")
                .help("put the definition into a file"));
        }
        if self.process.unwrap_or_default() > 0 {
            return Err(Error::invalid("the rows of views are in process 0").help("pass --ask to process 0"));
        }
        Ok(())
    }

    /// The checkpoint to restore.
    fn start_from(&self) -> StartFrom {
        self.fall_back_to.map_or_else(|| self.ordered_start.start_from(), StartFrom::Checkpoint)
    }

    /// Start options from the command line: the checkpoint to restore, permitted exceptions, and the process that starts the run. The
    /// pipeline's definition is at `definition`.
    fn start_options(
        &self,
        definition: Origin,
        attempt: Option<Attempt>,
        connectors: &dyn Connectors,
    ) -> Result<StartOptions> {
        let process = root_process();
        let starter = Starter {
            definition,
            host: host(),
            process,
            start_ticks: start_ticks(process).unwrap_or_default(),
            at: 0,
            takeovers: 0,
        };
        let ordered = self.ordered_start.options()?;
        Ok(StartOptions {
            from: self.start_from(),
            isolate: known_suspect(),
            starter: Some(starter),
            order: Order { attempt, ..ordered.order.clone() },
            releasers: connectors.releasers(),
            ..ordered
        })
    }
}

/// Connects with the other processes of the run, if it has any. While the `live` line is shown, log lines of child processes go above it.
fn join(
    arguments: &Arguments,
    assignment: Option<Assignment>,
    plan: &Plan,
    attempt: Option<&Attempt>,
    broker: Option<&str>,
    live: bool,
    clock: &Arc<dyn Clock>,
) -> Result<(Workers, ProcessRole)> {
    // after repeated crashes one worker reads all rows, so that the row being read is the one that crashes it
    let threads = if known_suspect().is_some() { 1 } else { usize::from(arguments.workers) };
    let deadlines =
        Deadlines { connect: arguments.connect_timeout, peer_timeout: arguments.peer_timeout, ..Deadlines::default() };
    let identity = |secret| Identity {
        pipeline: plan.settings.name.clone(),
        // processes of two attempts never belong together
        generation: attempt.map_or(1, |attempt| attempt.number),
        fingerprint: choices::handshake_fingerprint(plan),
        secret,
    };
    let tls = arguments.tls.as_deref().map(Tls::open).transpose()?.map(Arc::new);
    let connect = |secret, process, processes, rendezvous| {
        let membership = Membership { process, processes, threads, rendezvous };
        mesh::join_with_tls(&identity(secret), membership, deadlines.clone(), tls.clone(), Arc::clone(clock))
    };
    let missing = || {
        Error::invalid("the processes share no secret")
            .help("put 64 hex digits into a file for --secret-file, or into HIGHWATER_MESH_SECRET")
    };
    let processes = if known_suspect().is_some() { 1 } else { usize::from(arguments.processes) };
    if processes > 1 && arguments.definition.file == Path::new("-") {
        return Err(Error::invalid("several processes cannot all read the definition from standard input")
            .help("put it into a file"));
    }
    let spawn = |coordinator, secret: &Secret| {
        let own_arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
        let environment: Vec<(OsString, OsString)> =
            broker.map(|address| (BROKER_ENV.into(), address.into())).into_iter().collect();
        let errors = live.then(relay).transpose()?;
        spawn_with_errors(processes, coordinator, secret, &own_arguments, &environment, errors.as_ref())
    };
    if let Some(child) = &assignment {
        child.end_with_parent()?;
    }
    if let Some(file) = &arguments.hosts {
        let addresses = read_hosts(file)?;
        if tls.is_none() && !arguments.insecure {
            refuse_beyond_loopback(addresses.iter().chain(&arguments.bind))?;
        }
        let secret = Secret::load(arguments.secret_file.as_deref())?.ok_or_else(missing)?;
        let first = arguments.process.unwrap_or_default();
        if processes > 1 && processes > addresses.len().saturating_sub(first) {
            let error =
                format!("{} has too few addresses for {processes} processes from index {first}", file.display());
            return Err(Error::invalid(error).help("list one HOST:PORT for each process of each machine"));
        }
        let (process, bind, role) = match assignment {
            Some(child) => {
                let process = first + child.process;
                let bind = arguments.bind.as_deref().and_then(|bind| with_port_of(bind, addresses.get(process)?));
                (process, bind, ProcessRole::Child)
            }
            None => {
                // the children find all addresses in the hosts file
                let no_coordinator = SocketAddr::from(([0, 0, 0, 0], 0));
                (first, arguments.bind.clone(), ProcessRole::Host(spawn(no_coordinator, &secret)?))
            }
        };
        let rendezvous = Rendezvous::Hosts { addresses: addresses.clone(), bind };
        let mesh = connect(secret, process, addresses.len(), rendezvous).map_err(|error| match error.kind() {
            // another process has the port; a server's next attempt gets other ports
            ErrorKind::Fenced if attempt.is_some() => Error::unavailable(error.to_string()),
            _ => error,
        })?;
        return Ok((Workers::Mesh(mesh), role));
    }
    if let Some(child) = assignment {
        let secret = Secret::load(None)?.ok_or_else(missing)?;
        let mesh = connect(secret, child.process, child.processes, Rendezvous::Dial(child.coordinator))?;
        return Ok((Workers::Mesh(mesh), ProcessRole::Child));
    }
    if processes == 1 {
        return Ok((Workers::Threads(threads), ProcessRole::Single));
    }
    let secret = Secret::generate()?;
    let (rendezvous, coordinator) = Rendezvous::coordinate()?;
    let children = spawn(coordinator, &secret)?;
    let watched = children.clone();
    let mesh = connect(secret, 0, processes, rendezvous.unless(move || watched.failure()))
        .map_err(|error| children.explain_start(error))?;
    Ok((Workers::Mesh(mesh), ProcessRole::Parent(children)))
}

/// Refuses `addresses` for connections in clear text, unless all are on loopback.
fn refuse_beyond_loopback<'a>(mut addresses: impl Iterator<Item = &'a String>) -> Result<()> {
    let is_local = |address: &str| address.rsplit_once(':').is_some_and(|(host, _)| loopback::is_loopback(host));
    let Some(address) = addresses.find(|address| !is_local(address)) else { return Ok(()) };
    Err(Error::invalid(format!("{address} is not a loopback address, so --hosts needs --tls"))
        .help("`highwater server certs` creates its files; --insecure sends the rows unencrypted"))
}

/// The host of `bind` with the port of `address`.
fn with_port_of(bind: &str, address: &str) -> Option<String> {
    Some(format!("{}:{}", bind.rsplit_once(':')?.0, address.rsplit_once(':')?.1))
}

/// Shows the progress of the run until it ends, and returns its result.
fn wait_with_progress(
    running: Running,
    role: &ProcessRole,
    live: bool,
    clock: &Arc<dyn Clock>,
    explain: &dyn Fn(Error) -> Error,
) -> Result<()> {
    let run_control = running.control();
    let quiet = matches!(role, ProcessRole::Child);
    let start = clock.monotonic();
    let elapsed = || clock.monotonic().saturating_sub(start);
    let mut progress = Progress::new(live);
    let mut last_refresh = Duration::ZERO;
    // a server has many idle pipelines, and shows no progress line
    let pause = if child::admin_socket().is_some() { 2 * REFRESH } else { REFRESH };
    let mut last_polls = PollInterval::default();
    // connectors may open their clients late, so this is repeated, less and less often
    let mut next_release = Duration::from_secs(2);
    run_control.unpark_when_ending();
    while !running.finished() {
        if elapsed() >= next_release {
            next_release = 2 * elapsed();
            release_memory_of_start();
        }
        std::thread::park_timeout(if run_control.is_ending() { last_polls.next(elapsed()) } else { pause });
        if !quiet && elapsed().saturating_sub(last_refresh) >= REFRESH {
            last_refresh = elapsed();
            progress.show(last_refresh, running.snapshot());
        }
    }
    let peers = running.peers();
    let (last, result) = running.wait();
    let result = match result {
        // such as a broker that does not respond: a run that is being stopped does not wait for it
        Err(error)
            if run_control.stopping() && error.kind() == ErrorKind::Unavailable && last.rows(Role::Source) == 0 =>
        {
            tracing::warn!("stopped before it had read anything: {error}");
            Ok(())
        }
        result => result,
    };
    let result = result.map_err(explain).and_then(|()| run_control.replan_reason().map_or(Ok(()), Err));
    if !quiet {
        let outcome = match (&result, run_control.stopping()) {
            (Err(error), _) if error.cause() == Some(Cause::RepairRequested) => "paused for a repair",
            (Err(error), _) if error.is_replan() => "paused for a migration",
            (Err(_), _) => "failed",
            (_, true) => "stopped",
            _ => "finished",
        };
        progress.finish(elapsed(), &last, outcome);
    }
    match (result, role, peers) {
        (Err(error), ProcessRole::Parent(children), Some(peers)) if !error.is_replan() => {
            Err(children.explain(error, &peers))
        }
        (result, ..) => result,
    }
}

/// Reads the addresses of a hosts file: one per line, or separated by white space, commas or semicolons.
fn read_hosts(file: &Path) -> Result<Vec<String>> {
    let within = |error: Error| error.within(file.display().to_string());
    let text = read(file)?;
    let mut hosts: Vec<String> = Vec::new();
    for (number, line) in text.lines().enumerate() {
        let line = line.split('#').next().unwrap_or_default();
        for host in line.split(|c: char| c.is_whitespace() || matches!(c, ',' | ';')).filter(|host| !host.is_empty()) {
            let wrong = |what: &str| within(Error::invalid(format!("line {}: '{host}' {what}", number + 1)));
            let (name, port) = host.rsplit_once(':').unwrap_or((host, ""));
            if name.is_empty() || port.parse::<u16>().is_err() {
                return Err(wrong("is no HOST:PORT").help("write one HOST:PORT a line, such as 10.0.0.1:7000"));
            }
            if hosts.iter().any(|known| known == host) {
                return Err(wrong("is there twice").help("each process listens at an address of its own"));
            }
            hosts.push(host.to_owned());
        }
    }
    match hosts.is_empty() {
        true => Err(within(Error::invalid("no hosts")).help("write one HOST:PORT a line")),
        false => Ok(hosts),
    }
}

fn embedded_broker(arguments: &Arguments) -> Result<Broker> {
    if arguments.hosts.is_some() {
        return Err(Error::invalid("the broker 'embedded' lives in one process, so several machines cannot use it")
            .help("name a broker that all of them reach in 'properties.bootstrap.servers'"));
    }
    Broker::start(broker::Config::embedded())
}
