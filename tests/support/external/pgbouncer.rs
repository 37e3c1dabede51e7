//! PgBouncer in front of a test server.

use crate::support::cleanup::{self, Service};
use crate::support::{Postgres, logs, ports, postgres, wait};

pub(crate) struct PgBouncer {
    pub(crate) port: u16,
    _service: Service,
}

impl PgBouncer {
    /// `settings` are lines for the `[pgbouncer]` section.
    pub(crate) fn start(server: &Postgres, settings: &str) -> Self {
        Self::to(server.port(), settings)
    }

    /// The same for a server behind this port, such as a relay's.
    pub(crate) fn to(server_port: u16, settings: &str) -> Self {
        let folder = cleanup::folder("pgbouncer");
        let port = ports::free();
        let file = folder.join("pgbouncer.ini");
        let users = folder.join("users.txt");
        let (user, password) = (postgres::USER, postgres::PASSWORD);
        std::fs::write(&users, format!("\"{user}\" \"{password}\"\n")).unwrap();
        std::fs::write(
            &file,
            format!(
                "[databases]\n* = host=127.0.0.1 port={}\n[pgbouncer]\nlisten_addr = 127.0.0.1\n\
             listen_port = {port}\nunix_socket_dir =\nauth_type = scram-sha-256\n\
             auth_file = {}\n{settings}\n\
             ignore_startup_parameters = extra_float_digits,options\n",
                server_port,
                users.display()
            ),
        )
        .unwrap();
        let mut command = postgres::as_server(std::path::Path::new("/usr/sbin/pgbouncer"));
        command
            .arg("-q")
            .arg(&file)
            .stderr(logs::open(&folder.join("log")));
        let service = Service::start(&mut command, "KILL");
        wait::until("the pooler listens", wait::SOON, || {
            std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()
        });
        Self {
            port,
            _service: service,
        }
    }
}
