# One member of the tests' Patroni cluster; tests/support/external/patroni.rs fills in the @names@.
scope: walpost
name: "@name@"
restapi:
  listen: "127.0.0.1:@api_port@"
  connect_address: "127.0.0.1:@api_port@"
etcd3:
  host: "127.0.0.1:@etcd_port@"
watchdog:
  mode: "off"
bootstrap:
  dcs:
    # No pause of a busy machine may cause a failover. A test deletes the leader key instead.
    ttl: 300
    retry_timeout: 60
    loop_wait: 1
    postgresql:
      parameters:
        wal_level: logical
        wal_keep_size: 256MB
        # pg_control of the data directory has the defaults.
        max_connections: 100
        max_wal_senders: 10
        max_prepared_transactions: 0
        wal_retrieve_retry_interval: 200ms
        wal_receiver_status_interval: 1s
postgresql:
  listen: "127.0.0.1:@port@"
  connect_address: "127.0.0.1:@port@"
  data_dir: "@data@"
  bin_dir: "@bin@"
  pgpass: "@data@/pgpass"
  authentication:
    superuser: { username: "@user@", password: "@password@" }
    replication: { username: "@user@", password: "@password@" }
