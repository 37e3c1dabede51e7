# Postgres, Kafka and walpost on one machine, at the addresses of `make dev`:
#
#   Postgres  postgresql://postgres:postgres@127.0.0.1:15432/shop   from a container, postgres:5432
#   Kafka     127.0.0.1:19092                                       from a container, kafka:9092
#   Web UI    http://127.0.0.1:18083
#
# Start them, write and read an event, and remove them with their data:
#
#   docker compose -f docker/compose.yaml up --wait
#   docker compose -f docker/compose.yaml exec postgres psql -U postgres shop -c \
#     "INSERT INTO outbox (aggregatetype, aggregateid, type, payload)
#      VALUES ('order', '4711', 'OrderPaid', '{\"id\": 4711}')"
#   docker compose -f docker/compose.yaml exec kafka /opt/kafka/bin/kafka-console-consumer.sh \
#     --bootstrap-server kafka:9092 --topic outbox.event.order --from-beginning \
#     --property print.key=true --property print.headers=true
#   docker compose -f docker/compose.yaml down --volumes
#
# The passwords below are for local testing only.

name: walpost

services:
  postgres:
    image: postgres:17
    command:
      - postgres
      - -c
      - wal_level=logical
      # Shows a recovery in which order the events of a key were committed.
      - -c
      - track_commit_timestamp=on
      # The slot of a stopped connector must not fill the disk; see docs/wal-retention.md.
      - -c
      - max_slot_wal_keep_size=10GB
    environment:
      POSTGRES_DB: shop
      POSTGRES_PASSWORD: postgres
    ports:
      - "127.0.0.1:15432:5432"
    volumes:
      - postgres-data:/var/lib/postgresql/data
      - ../sql/outbox.sql:/docker-entrypoint-initdb.d/1-outbox.sql:ro
      - ../sql/publication.sql:/docker-entrypoint-initdb.d/2-publication.sql:ro
      - ../sql/role.sql:/docker-entrypoint-initdb.d/3-role.sql:ro
      - ./postgres/password.sql:/docker-entrypoint-initdb.d/4-password.sql:ro
    healthcheck:
      # Through TCP: the server that runs the files above listens on its socket only.
      test: ["CMD", "pg_isready", "-h", "127.0.0.1", "-U", "postgres", "-d", "shop"]
      interval: 2s
      timeout: 5s
      retries: 30

  kafka:
    image: apache/kafka:4.1.1
    environment:
      KAFKA_NODE_ID: "1"
      KAFKA_PROCESS_ROLES: broker,controller
      # Clients connect to the advertised address, and the host cannot resolve `kafka`.
      KAFKA_LISTENERS: PLAINTEXT://:9092,HOST://:19092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092,HOST://127.0.0.1:19092
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,HOST:PLAINTEXT
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@kafka:9093
      KAFKA_LOG_DIRS: /var/lib/kafka/data
      # One broker, so every replication factor is 1.
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: "1"
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: "1"
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: "1"
      KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: "0"
    ports:
      - "127.0.0.1:19092:19092"
    volumes:
      - kafka-data:/var/lib/kafka/data
    healthcheck:
      test:
        - CMD
        - /opt/kafka/bin/kafka-broker-api-versions.sh
        - --bootstrap-server
        - kafka:9092
      interval: 5s
      timeout: 10s
      retries: 30

  walpost:
    build:
      context: ..
      dockerfile: docker/Dockerfile
    image: walpost
    # Otherwise Compose would first look for this name on Docker Hub.
    pull_policy: build
    # After a gap or a poison event, the web UI shows the cause and has a button to restart the connector.
    command: [run, --keep-running, /etc/walpost/connector.json]
    # Neither condition is needed for correctness, they keep the first log quiet: walpost waits for
    # both servers by itself.
    depends_on:
      postgres:
        condition: service_healthy
      kafka:
        condition: service_healthy
    environment:
      CONNECT_BOOTSTRAP_SERVERS: kafka:9092
      CONNECT_GROUP_ID: walpost
      CONNECT_OFFSET_STORAGE_TOPIC: walpost-offsets
      CONNECT_OFFSET_STORAGE_REPLICATION_FACTOR: "1"
      CONNECT_LISTENERS: http://:8083
      # For the web UI's search and buttons. There is no authentication, so keep the port on loopback.
      # Unlike `all`, this value rejects a web page that reaches the port under its own host name.
      CONNECT_REST_WRITE: localhost
      WALPOST_DB_PASSWORD: walpost
      # A large transaction is spilled to a temporary file, and only the image's volume is writable.
      TMPDIR: /var/lib/walpost
    volumes:
      - ./connector.json:/etc/walpost/connector.json:ro
    ports:
      - "127.0.0.1:18083:8083"
    read_only: true
    cap_drop: [ALL]
    security_opt:
      - no-new-privileges:true
    # Longer than task.shutdown.graceful.timeout.ms (10 s), so that a stop is always a clean one.
    stop_grace_period: 30s
    restart: on-failure

volumes:
  postgres-data:
  kafka-data:
