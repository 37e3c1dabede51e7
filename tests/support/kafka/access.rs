//! Who may do what, by Kafka's own tools.

use std::process::Command;

use super::super::tls::Authority;
use super::{Kafka, USER, java, settings};

impl Kafka {
    /// Gives [`USER`] rights, in the words of Kafka's own tool, such as
    /// `--operation Write --topic orders`.
    pub(crate) fn allow(&self, rights: &[&str]) {
        self.change_rights("--add", rights);
    }

    /// Takes rights away again.
    pub(crate) fn forbid(&self, rights: &[&str]) {
        self.change_rights("--remove", rights);
    }

    /// Gives several users the same rights at once.
    pub(crate) fn allow_users(&self, users: &[&str], rights: &[&str]) {
        let names: Vec<String> = users.iter().map(|user| format!("User:{user}")).collect();
        java()
            .arg("org.apache.kafka.tools.AclCommand")
            .args(["--bootstrap-server", &self.bootstrap(), "--add", "--force"])
            .args(names.iter().flat_map(|name| ["--allow-principal", name]))
            .args(rights)
            .output_of_success();
    }

    /// Denies [`USER`] what it was given.
    pub(crate) fn deny(&self, rights: &[&str]) {
        self.change_rule("--add", "--deny-principal", rights);
    }

    /// Takes a denial back.
    pub(crate) fn undeny(&self, rights: &[&str]) {
        self.change_rule("--remove", "--deny-principal", rights);
    }

    /// Gives `user` a password for one of the `SCRAM` mechanisms.
    pub(crate) fn set_password(&self, mechanism: &str, user: &str, password: &str) {
        java()
            .arg("kafka.admin.ConfigCommand")
            .args(["--bootstrap-server", &self.bootstrap(), "--alter"])
            .args(["--entity-type", "users", "--entity-name", user])
            .args([
                "--add-config",
                &format!("{mechanism}=[password={password}]"),
            ])
            .output_of_success();
    }

    /// From its next start on each node lets in only clients that `authority` has signed.
    pub(crate) fn let_in_only(&self, authority: &Authority) {
        for node in &self.nodes {
            let path = node.folder.join("server.properties");
            // Of a property that stands there twice the last one counts.
            let text = std::fs::read_to_string(&path).unwrap();
            std::fs::write(path, text + &settings::client_authority(authority)).unwrap();
        }
    }

    /// What Kafka's own tool says about transactions, and about those that are open without their
    /// coordinator's knowledge.
    pub(crate) fn describe_transactions(&self) -> String {
        let run = |words: &[&str]| {
            let output = java()
                .arg("org.apache.kafka.tools.TransactionsCommand")
                .args(["--bootstrap-server", &self.direct_bootstrap()])
                .args(words)
                .output()
                .expect("java is installed");
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
        };
        let hanging = (1..=self.nodes.len()).map(|id| {
            run(&[
                "find-hanging",
                "--max-transaction-timeout",
                "0",
                "--broker-id",
                &id.to_string(),
            ])
        });
        format!(
            "transactions:\n{}hanging:\n{}",
            run(&["list"]),
            String::from_iter(hanging)
        )
    }

    fn change_rights(&self, verb: &str, rights: &[&str]) {
        self.change_rule(verb, "--allow-principal", rights);
    }

    fn change_rule(&self, verb: &str, rule: &str, rights: &[&str]) {
        java()
            .arg("org.apache.kafka.tools.AclCommand")
            .args(["--bootstrap-server", &self.bootstrap(), verb, "--force"])
            .args([rule, &format!("User:{USER}")])
            .args(rights)
            .output_of_success();
    }
}

pub(super) trait Succeeds {
    fn output_of_success(&mut self) -> String;
}

impl Succeeds for Command {
    fn output_of_success(&mut self) -> String {
        let output = self.output().expect("java is installed");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert!(
            output.status.success(),
            "{self:?}: {text}{}",
            String::from_utf8_lossy(&output.stderr)
        );
        text
    }
}
