//! With the file of `init` for change events, `check` predicts that a renamed hidden column is left out.

use super::{check, edit};
use crate::commands::init::{fresh, init, start};
use crate::support::advice::wait_for_disconnect;

#[test]
fn check_and_a_start_agree_on_a_hidden_column_that_was_renamed_during_a_stop() {
    let mut scene = fresh();
    scene.sql("create table item (id int primary key, note text, ssn text); insert into item values (1, 'a', 'x')");
    init(&scene, &["--change-events", "--table", "item", "--install"]).expect(0);
    edit(&scene, &[("column.exclude.list", "public.item.ssn")]);
    let mut walpost = start(&scene);
    walpost.stop();
    wait_for_disconnect(scene.client());
    check(&scene).expect(0);

    scene.sql("alter table item rename ssn to tax_id; update item set note = 'b'");
    let cause = "column public.item.tax_id";
    check(&scene).expect(0).says(&[cause]);
    let mut walpost = walpost.again().allowing_codes(&[
        "column_undecided",
        "name_unmatched",
        "rows_changed_without_events",
    ]);
    walpost.wait_complaint(&["column_undecided", cause]);
    walpost.wait_streaming();
    walpost.stop();
}
