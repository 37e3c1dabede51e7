-- The role that walpost connects as, with the least privileges it needs.
--
-- Requires: outbox.sql or outbox_partitioned.sql.
-- Run as:   the owner of the outbox, with CREATEROLE. If that role cannot grant the replication
--           privilege, a warning names the one statement that is left for an administrator.
--
-- Then set its password interactively, so that no file contains it:  \password walpost
-- and add a pg_hba.conf entry. A logical replication connection matches the database name, not the
-- keyword "replication":
--
--   hostssl  shop  walpost  10.0.0.0/8  scram-sha-256
--
-- Neon rejects \password, because it accepts no hashed password. There, create the role with Neon's
-- console, CLI or API first, which gives it a password and lets it replicate. This file then only
-- adds the grants. Neon has no pg_hba.conf.

DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = 'walpost') THEN
        CREATE ROLE walpost LOGIN;
        BEGIN
            ALTER ROLE walpost REPLICATION;
        EXCEPTION WHEN insufficient_privilege THEN
            BEGIN
                -- Amazon RDS and Aurora have a role instead of the attribute.
                GRANT rds_replication TO walpost;
            EXCEPTION WHEN insufficient_privilege OR undefined_object THEN
                RAISE WARNING 'the role cannot replicate yet; as a superuser, run: ALTER ROLE walpost REPLICATION';
            END;
        END;
    END IF;
    -- The database that this file runs in.
    EXECUTE format('GRANT CONNECT ON DATABASE %I TO walpost', current_database());
END
$$;

-- Streaming reads the WAL and needs neither privilege. They are for the initial snapshot, the
-- column check at startup, recovery and verification.
GRANT USAGE ON SCHEMA public TO walpost;
GRANT SELECT ON outbox TO walpost;

-- heartbeat.action.query, if you use one, writes to a table of yours: grant that table, and only
-- that one.
