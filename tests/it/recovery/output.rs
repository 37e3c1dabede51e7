//! What `verify`, `recover` and `locate` tell an operator.

use std::fs;
use std::path::Path;

use crate::support::command::{self, Finished};
use crate::support::connector::write_files;
use crate::support::manual::indented_block;
use crate::support::outbox::Outbox;
use crate::support::plain::plain;
use crate::support::{Walpost, cleanup};

/// Runs a command with files whose names a shell would take apart.
fn run_with_odd_names(outbox: &Outbox, words: &[&str]) -> Finished {
    let folder = cleanup::folder("odd").join("it's a $HOME; *");
    fs::create_dir(&folder).unwrap();
    let files = [
        outbox.worker.write(&folder),
        outbox.connector.write(&folder),
    ];
    let [worker, connector] = files.each_ref().map(|path| Path::to_str(path).unwrap());
    command::run(&[words, &["-w", worker, connector]].concat())
}

#[track_caller]
fn paste(command: &str) -> String {
    let output = plain("sh").args(["-c", command]).output().unwrap();
    assert!(output.status.success(), "{command}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn follow_advice(result: &Finished) -> String {
    let (_, advice) = result.stdout.split_once(", run:\n").expect("advice");
    paste(advice.lines().next().unwrap())
}

/// Pastes the line that has `words`.
#[track_caller]
fn follow_step(text: &str, words: &str) -> String {
    let mut steps = text.lines().filter(|line| line.starts_with("    "));
    paste(steps.find(|step| step.contains(words)).expect("advice"))
}

fn last_line(text: &str) -> &str {
    text.lines().last().unwrap()
}

#[test]
fn verify_names_what_it_has_compared_and_its_advice_covers_the_same_rows() {
    let mut outbox = Outbox::new("output").with_faults();
    (outbox.scene)
        .sql("alter table outbox alter created_at set default now() - interval '3 hours'");
    outbox.deliver(1..=2);
    let samples = indented_block("docs/verification.md", "walpost verify shop.json");
    let commands: Vec<Vec<&str>> = samples
        .lines()
        .map(|line| {
            line.split(' ')
                .skip(1)
                .take_while(|word| *word != "shop.json")
                .collect()
        })
        .collect();
    let [last_hour, six_hours, all]: [Vec<&str>; 3] = commands.try_into().unwrap();
    for (lost, words) in [(3, all), (5, six_hours)] {
        outbox.lose(lost..=lost);
        outbox.deliver(lost + 1..=lost + 1);
        let result = run_with_odd_names(&outbox, &words).expect(3);
        assert_eq!(
            last_line(&result.stdout),
            "verdict: 1 event is missing from Kafka"
        );
        assert_eq!(
            last_line(&follow_advice(&result)),
            "verdict: 1 missing event was published"
        );
    }

    let empty = run_with_odd_names(&outbox, &last_hour).expect(0).says(&[
        "\nperiod         since 20",
        "\nslot           inactive\n",
        "\ntable          public.outbox, rows with created_at >= 20",
        "\ncolumns        id: id, key: aggregateid, time: created_at, version: version, sequence: seq\n",
    ]);
    assert_eq!(
        last_line(&empty.stdout),
        "verdict: nothing was verified; the period has no rows"
    );
    assert_eq!(
        last_line(&follow_advice(&empty)),
        "verdict: no event is missing"
    );
    let json = outbox.json(&["verify"], 0);
    assert_eq!(json["verdict"], "nothing_verified");
    assert_eq!(json["tables"][0]["columns"]["time"], "created_at");

    outbox.lose(7..=7);
    outbox.deliver(8..=8);
    let json = outbox.json(&["verify", "--all"], 3);
    let step = json["steps"][0]["text"].as_str().unwrap();
    assert!(step.contains(" verify --all --repair "), "{json}");
    let located = run_with_odd_names(&outbox, &["locate", "--key", "k1"]).expect(0);
    assert!(follow_step(&located.stdout, " --repair ").contains("repaired 1 event"));
    outbox.assert_exactly(1..=8);
}

#[test]
fn a_gap_fails_verification_even_without_a_missing_event() {
    let mut outbox = Outbox::new("output").with_faults();
    outbox.deliver(1..=2);
    outbox.scene.drop_slot();
    let result = run_with_odd_names(&outbox, &["verify"]).expect(3);
    let result = result.says(&["missing        0\n", "slot           absent\n", "is gone"]);
    assert_eq!(last_line(&result.stdout), "verdict: the slot has a gap");
    let recovered = follow_advice(&result);
    assert!(
        recovered.contains("slot           was absent\n"),
        "{recovered}"
    );
    outbox.run(&["verify"]).expect(0);

    outbox.scene.drop_slot();
    outbox.scene.sql("delete from outbox");
    outbox.insert([3]);
    let refused = run_with_odd_names(&outbox, &["recover", "--since", "2h"]).expect(3);
    let dry_run = run_with_odd_names(&outbox, &["recover", "--dry-run", "--force"]).expect(0);
    let dry_run = dry_run.says(&[
        "period         after the stored offset of 20",
        "recover --force -w",
    ]);
    assert_eq!(
        last_line(&dry_run.stdout),
        "would publish 1 row; nothing was changed"
    );
    assert!(follow_step(&refused.stderr, " --force ").contains("; --since 20"));
    outbox.assert_exactly(1..=3);
}

#[test]
fn a_long_comparison_logs_its_progress() {
    let mut outbox = Outbox::new("output");
    outbox.deliver(1..=1);
    outbox.scene.sql("begin; lock table outbox");
    let commands = [
        &["verify"][..],
        &["recover", "--dry-run"],
        &["locate", "--key", "k1"],
    ];
    let mut running = commands.map(|words| {
        let mut command = plain(command::binary());
        command.args(words).args(["--log-format", "json"]);
        command.args(write_files(&outbox.worker, &[&outbox.connector]));
        Walpost::watch(command)
    });
    for command in &mut running {
        assert!(
            command
                .wait_log("comparison in progress")
                .contains("rows_read")
        );
    }
    outbox.scene.sql("commit");
    for command in &mut running {
        command.expect_exit(0, &[]);
    }
}
