//! The connector file that `walpost init` writes.

use std::path::PathBuf;

use crate::support::postgres::{PASSWORD, USER};
use crate::support::{Scene, cleanup, command};

/// Sets up the scene's database with these further options, and returns the connector file.
pub(crate) fn install(scene: &Scene, options: &[&str]) -> PathBuf {
    let port = scene.postgres.port();
    let url = format!("postgresql://{USER}@127.0.0.1:{port}/{}", scene.name);
    let file = cleanup::folder("init").join("walpost.json");
    let bootstrap = scene.kafka.bootstrap();
    let mut arguments = vec!["init", "--yes", "--install", "--url", &url];
    arguments.extend(["--output", file.to_str().unwrap()]);
    arguments.extend(["--bootstrap-servers", &bootstrap]);
    arguments.extend(options);
    command::run_with(&arguments, &[("PGPASSWORD", PASSWORD)]).expect(0);
    file
}
