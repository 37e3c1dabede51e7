//! `walpost init`: from a database to a connector file that works.
//!
//! Asks first and acts then: until every question has its answer, neither the database nor a file is
//! changed. `check` has the last word on what was written.

mod change_events;
mod cleanup;
mod compaction;
mod credentials;
mod cut_over;
mod dialogue;
mod existing_file;
mod files;
mod install;
mod options;
mod outbox;
mod owner;
mod partitioner;
mod polled;
mod role;
mod sample;
mod schemas;
mod selection;
mod server;
mod survey;
mod trial;
mod verification;

use std::path::{Path, PathBuf};

use uuid::Uuid;

use self::change_events::init_change_events;
use self::cleanup::{Cleanup, Retention};
use self::dialogue::Dialogue;
use self::existing_file::{NewFile, check_new_file, init_for_file};
use self::files::{Pairs, Place};
use self::install::Plan;
pub(crate) use self::options::{AFTER_HELP, InitRequest};
use self::outbox::Outbox;
use self::owner::Writers;
use self::server::Login;
use self::survey::{ROLE_ON_NEON, Rights, Stream};
use self::trial::{Probe, probe_kafka, report_missing_publication, try_out};
use crate::common::diagnostic::{ConnectorFiles, Diagnostic, Layout, Step};
use crate::common::error::{Class, Failure};
use crate::config::{Connector, LoadRequest, Secret, SourceConnector, Worker, load_unwritten};
use crate::postgres::Session;
use crate::source::{OutboxTable, Server};

const CHECK: &str = "Check the connections and privileges";
const START: &str = "Start walpost";
const RUN: [&str; 2] = ["run", "--keep-running"];

/// Runs `walpost init`. Returns the exit code: that of the first thing that is still to be done.
///
/// # Errors
/// The database cannot be reached, an answer is missing, or a file cannot be written.
pub(crate) async fn init(
    request: &InitRequest,
    answer: impl Fn(&str) -> Result<(), Failure>,
) -> Result<u8, Failure> {
    let selects = !request.excluded.is_empty() || !request.published_columns.is_empty();
    if selects && !request.change_events {
        return Err(Failure::config(
            "--exclude and --publish-column need --change-events",
        ));
    }
    if let Some(file) = &request.for_file {
        return Box::pin(init_for_file(request, file, answer)).await;
    }
    if request.start_over {
        return Err(Failure::config(
            "--start-over needs --for with the connector's file",
        ));
    }
    if request.change_events {
        return Box::pin(init_change_events(request, answer)).await;
    }
    if !request.schemas.is_empty() {
        return Err(Failure::config(
            "--schema needs --change-events; name an outbox with --table",
        ));
    }
    if request.tables.len() > 1 {
        return Err(Failure::config(
            "an outbox has one --table; for the changes of several tables, add --change-events",
        ));
    }
    Box::pin(init_outbox(request, answer)).await
}

/// Looks at the database, writes a connector file for its outbox, and tries it.
async fn init_outbox(
    request: &InitRequest,
    answer: impl Fn(&str) -> Result<(), Failure>,
) -> Result<u8, Failure> {
    let relay = &request.relay;
    if request.print_sql {
        let mut sql = install::everything(request);
        sql.extend(request.cleanup.map(Retention::printed_sql));
        return answer(&sql).map(|()| 0);
    }
    let mut dialogue = Dialogue::new(request.yes);
    let dialogue = &mut dialogue;
    request.must_be_complete(dialogue)?;
    request.check_slot_name()?;
    let (session, login) = request.connect(dialogue).await?;
    if let Some(problem) = Server::new(&session).wal_level_problem().await? {
        return Err(problem.within("nothing was changed"));
    }
    let database = &login.database.dbname;
    let outbox = outbox::find(&session, request, database, dialogue).await?;
    if let Some(role) = &request.owner {
        owner::check(&session, role, outbox.table.as_ref()).await?;
    }
    let table_name = outbox.table.as_ref().map(|table| table.name.clone());
    let mut cleanup = match request.cleanup {
        Some(retention) => {
            let (table, is_polled) = (table_name.clone(), outbox.polled.is_some());
            Some(Cleanup::read(&session, table, is_polled, &login.database, retention).await?)
        }
        None => None,
    };
    let stream = survey::stream(&session, request, dialogue, &outbox).await?;
    tell_found(dialogue, &outbox, &stream);
    let Outbox {
        table,
        polled,
        name,
        others: mut earlier_names,
    } = outbox;
    earlier_names.insert(0, outbox::connector_name(database));
    let polled = polled.as_ref();
    let kafka = request.kafka(dialogue)?;
    let place = request.place(&name, dialogue)?;
    let new = NewFile {
        path: &place.connector,
        name: &name,
        has_change_events: false,
        earlier_names: &earlier_names,
    };
    if let Some(note) = Box::pin(check_new_file(request, new, &session, &login.database)).await? {
        dialogue.note(note);
    }
    let mut chosen = relay.partitioner();
    let mut choice = None;
    let mut probed = None;
    if let Some(polled) = polled {
        let mut pairs = kafka.clone();
        pairs.push(("name".to_owned(), name.clone()));
        pairs.extend(files::source(
            &login,
            None,
            &polled.table,
            &stream,
            Some(polled),
            None,
        ));
        let (sample, probe) = cut_over::sample(request, pairs, &login, polled).await?;
        // Only the sampled rows show the topics of a computed column.
        let has_no_topic = polled.topics.is_empty() && sample.keys.is_empty() && probe.is_ok();
        probed = Some(probe);
        if !polled.table.columns.aggregate_id.is_empty() {
            let found = partitioner::choose(&sample.keys, chosen, has_no_topic);
            chosen = found.partitioner;
            choice = Some(found);
        }
        cut_over::decide(
            relay,
            &sample.compare(chosen.unwrap_or_default()),
            polled,
            dialogue,
        )?;
    }
    if cleanup.is_none() && polled.is_none() {
        let admin = &login.database;
        cleanup = Cleanup::offer(&session, request, table_name, admin, dialogue).await?;
    }
    let mut rights = survey::rights(&session, table.as_ref(), &stream).await?;
    let login = role::choose(
        &session,
        &place,
        table.as_ref(),
        &mut rights,
        login,
        dialogue,
    )
    .await?;
    let plan = Plan::new(
        table.as_ref(),
        &stream,
        &rights,
        request,
        polled,
        cleanup.as_ref(),
    );
    let login = install(&session, request, dialogue, &plan, login).await;
    let login = login.map_err(|failure| cut_over::explain(relay, failure))?;
    warn_of_own_credentials(&login, &rights, &["sql", "role"], dialogue);
    let table = match table {
        Some(table) => table,
        None => OutboxTable::named(&session, &format!("{}.outbox", rights.schema)).await?,
    };
    let writers = Writers::read(&session, &table).await?;
    if let Some(cleanup) = &mut cleanup {
        cleanup.refresh(&session).await?;
    }

    let lacks_publication = polled.is_some() && !stream.published && !rights.can_publish;
    if lacks_publication && let Some(polled) = polled {
        let statement = polled.publication(&stream.publication);
        let step = Step::sql("Create it as the table's owner", statement);
        report_missing_publication(&stream.publication, vec![step], dialogue);
    }

    let mut type_column = table.columns.event_type.as_deref();
    if let Some(column) = type_column.take_if(|_| stream.is_foreign || relay.no_marker) {
        let summary =
            format!("column {column} is not sent, because walpost replaces another publisher");
        dialogue.note(Diagnostic::new(summary).step(Step::setting(
            "To send it as a header, add this to the connector's file",
            files::TYPE_PROPERTY,
            &files::type_header(column),
        )));
    }
    let secret = place.keep_secret(&login)?;
    let secret = secret.as_deref();
    let mut pairs = kafka.clone();
    pairs.extend(files::source(
        &login,
        secret,
        &table,
        &stream,
        polled,
        type_column,
    ));
    pairs.extend(chosen.map(|it| (partitioner::PROPERTY.to_owned(), it.name().to_owned())));
    verification::add(request, &name, &mut pairs, &login, &mut probed).await;
    place.write(&place.connector, &files::connector(&name, pairs))?;
    if let Some(choice) = choice {
        choice.report(dialogue);
    }
    if request.sample {
        sample::write(&place, &name, kafka, &login, secret, &table)?;
    }
    let code = try_out(
        request,
        &place.connector,
        probed,
        lacks_publication,
        dialogue,
    )
    .await;
    answer(&next(request, &place, &login, &table, &writers, polled))?;
    if let Some(cleanup) = cleanup {
        answer(&cleanup.schedule())?;
    }
    Ok(code)
}

impl InitRequest {
    /// Where nobody can be asked, everything that has no default has to be said.
    fn must_be_complete(&self, dialogue: &Dialogue) -> Result<(), Failure> {
        let mut missing = Vec::new();
        if !self.names_database() {
            missing.push("--url");
        }
        if self.brokers().is_none() && self.worker.is_none() {
            missing.push("--bootstrap-servers");
        }
        if missing.is_empty() || dialogue.asks() || self.yes {
            return Ok(());
        }
        Err(Failure::config(format!(
            "cannot prompt without a terminal; give {}, or --yes to accept the defaults",
            missing.join(" and ")
        )))
    }

    /// Rejects a `--slot` that would make the written file invalid.
    fn check_slot_name(&self) -> Result<(), Failure> {
        const PROPERTY: &str = "slot.name";
        let Some(slot) = &self.slot else {
            return Ok(());
        };
        let files = LoadRequest {
            worker_file: None,
            connector_files: Vec::new(),
            environment: self.environment.clone(),
        };
        // The real values of the other properties are not known yet.
        let pairs = [
            ("name", "init"),
            ("bootstrap.servers", "localhost:9092"),
            ("database.hostname", "localhost"),
            ("database.user", "init"),
            ("database.dbname", "init"),
            (PROPERTY, slot.as_str()),
        ];
        let pairs = Vec::from(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let Err(problems) = load_unwritten(&files, pairs) else {
            return Ok(());
        };
        let mut problems = problems.into_iter();
        match problems.find(|problem| problem.property.as_deref() == Some(PROPERTY)) {
            Some(problem) => Err(Failure::config(format!(
                "nothing was changed: --slot is invalid: {}",
                problem.text
            ))),
            None => Ok(()),
        }
    }

    /// How the connectors reach Kafka, unless the worker file says it.
    fn kafka(&self, dialogue: &mut Dialogue) -> Result<Pairs, Failure> {
        const PROPERTY: &str = "bootstrap.servers";
        let servers = match (self.brokers(), &self.worker) {
            (Some(servers), _) => servers.to_owned(),
            (None, Some(_)) => return Ok(Pairs::new()),
            (None, None) => dialogue.ask("Kafka's bootstrap servers", "localhost:9092")?,
        };
        Ok(vec![(PROPERTY.to_owned(), servers)])
    }

    /// For the commands that `init` suggests.
    fn connector_files(&self, connector: &Path) -> ConnectorFiles {
        ConnectorFiles {
            worker: self.worker.as_ref().map(|path| path.display().to_string()),
            connector: connector.display().to_string(),
            is_clustered: false,
        }
    }

    fn files(&self, connector: &Path) -> LoadRequest {
        LoadRequest {
            worker_file: self.worker.clone(),
            connector_files: vec![connector.to_owned()],
            environment: self.environment.clone(),
        }
    }

    /// The source of a file with these `pairs`, which logs in with `login`.
    fn unwritten(&self, pairs: Pairs, login: &Login) -> Result<(Worker, SourceConnector), Failure> {
        let files = LoadRequest {
            worker_file: self.worker.clone(),
            connector_files: Vec::new(),
            environment: self.environment.clone(),
        };
        let loaded = load_unwritten(&files, pairs).map_err(|problems| {
            let mut invalid = Failure::config("the connector's configuration would be invalid");
            for problem in problems {
                let problem = problem.diagnostic();
                invalid = invalid.detail(problem.summary).steps(problem.steps);
            }
            invalid
        })?;
        let [Connector::Source(source)] = &loaded.config.connectors[..] else {
            return Err(Failure::internal("the new file defines no source"));
        };
        let mut source = (**source).clone();
        source.database.clone_from(&login.database);
        Ok((loaded.config.worker, source))
    }

    fn place(&self, name: &str, dialogue: &mut Dialogue) -> Result<Place, Failure> {
        let (question, usual) = if self.sample {
            ("Directory to write", "walpost-sample".to_owned())
        } else {
            ("File to write", format!("{name}.json"))
        };
        let output = match &self.output {
            Some(output) => output.clone(),
            None => PathBuf::from(dialogue.ask(question, &usual)?),
        };
        if self.sample {
            Place::new(output.join("outbox.json"), &sample::FILES, self.force)
        } else {
            Place::new(output, &[], self.force)
        }
    }
}

fn tell_found(dialogue: &Dialogue, outbox: &Outbox, stream: &Stream) {
    let Some(table) = &outbox.table else {
        return dialogue.tell("found no outbox table");
    };
    dialogue.tell(format!("found outbox table {}", table.label()));
    for line in outbox.polled.iter().flat_map(|polled| &polled.summary) {
        dialogue.list(line);
    }
    if stream.taken_over {
        dialogue.note(
            Diagnostic::new(format!("found slot {}", stream.slot))
                .detail("walpost resumes where its last reader stopped, and waits while the slot is in use.")
                .detail("If you have Debezium's connector file, run that one, because it also defines how events are routed."),
        );
    }
}

/// `role_sql` is the `walpost` command that prints the SQL for a dedicated role. It is empty if this command does
/// that with `--print-sql`.
fn warn_of_own_credentials(login: &Login, rights: &Rights, role_sql: &[&str], dialogue: &Dialogue) {
    if login.database.user == rights.role {
        return;
    }
    let warning = Diagnostic::new(format!(
        "no dedicated role was created, so the file uses your own credentials (role {:?})",
        login.database.user
    ));
    dialogue.warn(if rights.is_neon {
        warning.detail(ROLE_ON_NEON)
    } else if role_sql.is_empty() {
        warning.detail(
            "For least privilege, repeat this command with --print-sql, and have an administrator who can grant \
             REPLICATION run that SQL. Then change database.user and database.password.",
        )
    } else {
        warning.step(Step::walpost_exactly(
            "For least privilege, have an administrator who can grant REPLICATION run the SQL that this prints, and \
             then change database.user and database.password",
            role_sql,
        ))
    });
}

/// Installs what is missing if somebody wants it; returns whom the connector logs in as.
async fn install(
    session: &Session,
    request: &InitRequest,
    dialogue: &mut Dialogue,
    plan: &Plan,
    login: Login,
) -> Result<Login, Failure> {
    if plan.is_empty() {
        return Ok(login);
    }
    let user = plan.role().unwrap_or(&login.database.user).to_owned();
    let summary = plan.summary();
    if dialogue.asks() && !request.install {
        dialogue.write(&format!("\n{}\n", plan.overview(Layout::stderr())));
    }
    let agreed = request.install || request.yes || {
        let question = format!("Install in database {}: {summary}", login.database.dbname);
        dialogue.confirm(&question)?
    };
    if !agreed && plan.is_needed() {
        let lack = Diagnostic::new(format!(
            "database {:?} lacks {summary}",
            login.database.dbname
        ))
        .detail("To install that, repeat this command with --install.");
        let lack = plan.with_manual_steps(lack, &user, &login.database);
        return Err(Failure::of(Class::Config, lack).within("nothing was changed"));
    }
    if !agreed {
        return Ok(login);
    }
    let password = plan
        .sets_password()
        .then(|| Uuid::new_v4().simple().to_string());
    plan.run(session, &user, password.as_deref()).await?;
    dialogue.tell(format!("installed {summary}"));
    let Some(password) = password else {
        return Ok(login);
    };
    let mut login = login;
    login.database.user = user;
    login.database.password = Some(Secret::new(password));
    login.variable = None;
    Ok(login)
}

/// What was written, and what to type next.
fn next(
    request: &InitRequest,
    place: &Place,
    login: &Login,
    table: &OutboxTable,
    writers: &Writers,
    polled: Option<&polled::Polled>,
) -> String {
    let layout = Layout::stdout();
    let files = request.connector_files(&place.connector);
    let mut notices = place.secret_notice(login);
    if polled.is_none() {
        notices += &layout.item(0, &writers.notice());
        if let Some(advice) = writers.advice().filter(|_| request.owner.is_none()) {
            notices += &layout.diagnostic("note: ", &advice);
        }
    }
    if request.sample {
        let folder = place.connector.parent().unwrap_or(Path::new("."));
        let wrote = format!(
            "wrote {}: an outbox, a read model that follows it, and an order to place",
            folder.display()
        );
        let sink = operand(&place.beside(sample::SINK));
        let script = operand(&place.beside(sample::SCRIPT));
        let steps = vec![
            Step::walpost_with_operands("Start both directions", &RUN, &[&sink]),
            Step::command("Place an order in another terminal", &["sh", &script]),
        ];
        return layout.item(0, &wrote) + &notices + &next_steps(steps, &files);
    }
    // Without a marker, nothing shows which rows were written while neither was running.
    let overlaps = polled.is_some_and(|polled| polled.privilege.is_none());
    let start = match polled {
        Some(_) if overlaps => "Keep the polling relay running, and start walpost",
        Some(_) => "Stop the polling relay, then start walpost",
        None => START,
    };
    let steps = vec![Step::walpost(CHECK, &["check"]), Step::walpost(start, &RUN)];
    let mut text = layout.item(
        0,
        &format!("wrote {} for {}", files.connector, table.label()),
    );
    text += &notices;
    text += &next_steps(steps, &files);
    if overlaps {
        text += &layout.paragraph(
            0,
            "Stop the relay only once walpost is streaming, and the relay has sent every row from before that. \
             Both publish the rows of this overlap, so consumers get duplicates.",
        );
    }
    text
}

/// The `steps` for standard output, after an empty line.
fn next_steps(mut steps: Vec<Step>, files: &ConnectorFiles) -> String {
    for step in &mut steps {
        step.complete(files);
    }
    format!("\n{}", Layout::stdout().steps(0, &steps))
}

/// A path that no program takes for an option.
fn operand(path: &Path) -> String {
    let path = path.display().to_string();
    if path.starts_with('-') {
        return format!("./{path}");
    }
    path
}
