//! Tests that take minutes. The harness starts tests in the order of their names, so these come first, and no
//! run ends with one of them alone.

#[test]
fn stored_state_of_every_release_is_resumed() {
    crate::upgrade::stored::resume_every_release();
}
