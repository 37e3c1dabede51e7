//! A read model with its sink and its source, and the comparison of what the sink has written with the events.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use fastrand::Rng;

use super::model::Model;
use super::source::{DELETED, Source};
use crate::support::advice::{self, Kind, Meanwhile, Prediction, Step};
use crate::support::command::Finished;
use crate::support::postgres::PASSWORD;
use crate::support::{Connector, Scene, Walpost, cleanup, scene, wait};

pub(super) struct Deployment<'j> {
    /// `None` while the sink is stopped.
    walpost: Option<Walpost>,
    /// Has the files, which the sink's steps name.
    folder: PathBuf,
    journal: &'j mut String,
    pub(super) scene: Scene,
    pub(super) model: Model,
    pub(super) source: Source,
    /// For the next start.
    pub(super) connector: Connector,
}

impl<'j> Deployment<'j> {
    /// Returns when the sink has applied the first events.
    pub(super) fn open(
        mut scene: Scene,
        model: Model,
        rng: &mut Rng,
        journal: &'j mut String,
    ) -> Self {
        let name = scene.name.clone();
        let sql = model.sql();
        // Row-level security would not apply to a superuser or an owner.
        scene.sql(&format!(
            "create role {name} login password '{PASSWORD}';
             alter default privileges grant all on tables to {name};
             alter default privileges grant usage on schemas to {name}"
        ));
        scene.sql(&scene::file("inbox.sql"));
        scene.sql(&format!("{}; {}", sql.table, sql.functions));
        scene.sql(&record_writes(model));
        let topic = scene.topic("events");
        let port = scene.postgres.port();
        let url = format!("jdbc:postgresql://127.0.0.1:{port}/{name}");
        let properties = [
            ("topics", topic.as_str()),
            ("connection.url", &url),
            ("connection.username", &name),
            ("connection.password", PASSWORD),
            ("apply.statement", &sql.statement),
            ("tasks.max", ["1", "2"][rng.usize(..2)]),
            ("consumer.override.session.timeout.ms", "3000"),
            ("consumer.override.heartbeat.interval.ms", "200"),
        ];
        let mut connector = Connector::new(&name, &properties);
        if model == Model::Loans {
            connector = connector.set("apply.versions", "delta");
        }
        let mut deployment = Self {
            walpost: None,
            folder: cleanup::folder("config"),
            journal,
            source: Source::new(Arc::clone(&scene.kafka), topic, model, rng.fork()),
            scene,
            model,
            connector,
        };
        deployment.source.write();
        deployment.expect_right();
        deployment
    }

    pub(super) fn note(&mut self, text: &str) {
        self.journal.push_str(&format!("  {}\n", text.trim_end()));
    }

    /// Returns the arguments that name them.
    fn write_files(&self) -> Vec<String> {
        let worker = self.scene.worker().write(&self.folder);
        let connector = self.connector.write(&self.folder);
        vec![
            "-w".to_owned(),
            worker.display().to_string(),
            connector.display().to_string(),
        ]
    }

    /// Starts the sink if it is stopped.
    pub(super) fn process(&mut self) -> &mut Walpost {
        if self.walpost.is_none() {
            let walpost = Walpost::start_files(self.write_files(), &[]);
            self.walpost = Some(walpost.allowing_any_warning());
        }
        self.walpost.as_mut().unwrap()
    }

    pub(super) fn stop(&mut self) {
        if let Some(mut walpost) = self.walpost.take() {
            walpost.stop();
        }
    }

    /// Stops the sink, and edits its file.
    pub(super) fn set(&mut self, property: &str, value: &str) {
        self.stop();
        self.connector = self.connector.clone().set(property, value);
        self.write_files();
    }

    pub(super) fn edit_statement(&mut self, old: &str, new: &str) {
        let statement = self.connector.get("apply.statement").to_owned();
        assert!(statement.contains(old), "{old} is not in {statement}");
        self.set("apply.statement", &statement.replace(old, new));
    }

    pub(super) fn follow(&mut self, steps: &[Step]) {
        assert!(!steps.is_empty(), "the sink gives no step");
        for step in steps {
            self.note(&format!("step: {}", step.text));
            match step.kind {
                Kind::Command => drop(self.paste(&step.text)),
                Kind::Sql => self.scene.sql(&step.text),
                Kind::Setting => {
                    let (property, value) = step.text.split_once('=').unwrap();
                    self.set(property, value);
                }
            }
        }
    }

    /// Runs a command, which must succeed. A process that has exited can remain in its consumer group for a moment.
    pub(super) fn paste(&self, line: &str) -> Finished {
        let finished = wait::value("the consumer group is empty", wait::SOON, || {
            let finished = advice::paste(line, 0);
            (!finished.unwrapped().contains("stop the sink first")).then_some(finished)
        });
        finished.expect(0)
    }

    /// Stops the sink, and sets the offsets of all partitions.
    pub(super) fn set_offsets(&mut self, offset: &str) -> Finished {
        self.stop();
        let files = self.write_files().join(" ");
        let topic = &self.source.topic;
        self.paste(&format!("walpost offsets set {files} {topic}={offset}"))
    }

    /// Each key's writes must then begin again with its first event.
    pub(super) fn empty_read_model(&mut self) {
        self.stop();
        self.count_keys_behind();
        let [table, ..] = self.model.names();
        self.scene.sql(&format!("truncate {table}, public.written"));
    }

    /// Panics unless each key's writes so far are its first effects, in their order.
    pub(super) fn count_keys_behind(&mut self) -> usize {
        let mut written: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let query = "select key, value from public.written order by place";
        for row in self.scene.client().query(query, &[]).unwrap() {
            written.entry(row.get(0)).or_default().push(row.get(1));
        }
        let effects = self.source.effects();
        for (key, values) in &written {
            let expected = effects.get(key).map(Vec::as_slice).unwrap_or_default();
            assert!(
                expected.starts_with(values),
                "a wrong write: key {key} got {values:?}, but its events are {expected:?}"
            );
        }
        effects
            .iter()
            .filter(|(key, values)| written.get(*key) != Some(*values))
            .count()
    }

    /// Runs the sink until at most `keys_behind` keys lack a write. Returns `false` if it exits first. If the
    /// sink is stopped, `check` must predict the result.
    fn catches_up(&mut self, keys_behind: usize) -> bool {
        let prediction = self
            .walpost
            .is_none()
            .then(|| Prediction::make(&self.write_files(), Meanwhile::Nothing));
        let has_caught_up = wait::value("the sink applies the events or exits", wait::SOON, || {
            // In this order, so that the last comparison has every write of a sink that has exited.
            let is_running = self.process().is_running();
            let has_caught_up = self.count_keys_behind() <= keys_behind;
            (has_caught_up || !is_running).then_some(is_running)
        });
        if let Some(prediction) = prediction
            && let Err(failure) = prediction.compare(self.process(), has_caught_up)
        {
            panic!("{failure}");
        }
        has_caught_up
    }

    /// Waits until only the key of an unusual event is behind.
    pub(super) fn expect_other_keys(&mut self) {
        assert!(self.catches_up(1), "the sink has exited");
    }

    pub(super) fn expect_right(&mut self) {
        assert!(self.catches_up(0), "the sink has exited");
        let [table, key, value] = self.model.names();
        let query = format!("select {key}::text, {value}::text from {table}");
        let rows = self.scene.client().query(&query, &[]).unwrap();
        let found: BTreeMap<String, String> =
            rows.iter().map(|row| (row.get(0), row.get(1))).collect();
        let expected: BTreeMap<String, String> = self
            .source
            .effects()
            .into_iter()
            .filter_map(|(key, mut values)| Some((key, values.pop()?)))
            .filter(|(_, value)| value != DELETED)
            .collect();
        assert_eq!(found, expected, "the read model is wrong");
    }

    /// Writes more events. The sink must exit with `code` and `text`, before any wrong write. Returns its steps.
    pub(super) fn expect_stop(&mut self, code: i32, text: &str) -> Vec<Step> {
        self.source.write();
        assert!(!self.catches_up(0), "the sink has not stopped");
        let mut walpost = self.walpost.take().unwrap();
        let message = advice::exit_message(&mut walpost);
        self.note(&message);
        walpost.expect_exit(code, &[text]);
        Step::logged_in(&message)
    }

    pub(super) fn close(mut self) {
        self.stop();
        self.count_keys_behind();
        let scene = &mut self.scene;
        scene.reconnect_to("postgres");
        scene.sql(&format!("drop database {} with (force)", scene.name));
        for topic in scene.kafka.topics().into_keys() {
            if topic.contains(&scene.name) {
                scene.kafka.delete_topic(&topic);
            }
        }
    }
}

/// A trigger that keeps every write, since a later event would hide a wrong one.
fn record_writes(model: Model) -> String {
    let [table, key, value] = model.names();
    format!(
        "create table written (place bigint generated always as identity, key text, value text);
         create function record_write() returns trigger language plpgsql as $$ begin
             if tg_op = 'DELETE' then
                 insert into public.written (key, value) values (old.{key}::text, '{DELETED}');
             else
                 insert into public.written (key, value)
                 values (new.{key}::text, coalesce(to_jsonb(new)->>'{value}', '(null)'));
             end if;
             return null;
         end $$;
         create trigger record_write after insert or update or delete on {table}
         for each row execute function record_write()"
    )
}
