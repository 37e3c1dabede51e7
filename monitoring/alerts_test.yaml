# promtool test rules monitoring/alerts_test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m

tests:
  - name: synchronous_standby_names matches walpost
    interval: 1m
    input_series:
      - { series: 'walpost_synchronous_standby{instance="a", connector="shop"}', values: "0x5 1x5" }
    alert_rule_test:
      - alertname: WalpostSynchronousStandby
        eval_time: 5m
        exp_alerts: []
      - alertname: WalpostSynchronousStandby
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, connector: shop }
            exp_annotations:
              summary: Postgres counts shop as a synchronous standby; list only replicas in synchronous_standby_names
              runbook_url: docs/alerts.md#walpostsynchronousstandby

  - name: marking keeps failing, or is slow
    interval: 1m
    input_series:
      - { series: 'walpost_mark_failing{instance="a", connector="shop"}', values: "0x5 1x10 0x20" }
      - { series: 'walpost_mark_lag_seconds{instance="a", connector="loans"}', values: "0x20 0+60x15" }
    alert_rule_test:
      - alertname: WalpostMarkingStalled
        eval_time: 9m
        exp_alerts: []
      - alertname: WalpostMarkingStalled
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, connector: shop }
            exp_annotations:
              summary: Delivered rows of shop are not marked as sent
              runbook_url: docs/alerts.md#walpostmarkingstalled
      - alertname: WalpostMarkingStalled
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, connector: loans }
            exp_annotations:
              summary: Delivered rows of loans are not marked as sent
              runbook_url: docs/alerts.md#walpostmarkingstalled

  - name: a row stays unsent
    interval: 1m
    input_series:
      - { series: 'walpost_oldest_unsent_seconds{instance="a", connector="shop"}', values: "0+60x12 0x5" }
    alert_rule_test:
      - alertname: WalpostRowsUnsent
        eval_time: 10m
        exp_alerts: []
      - alertname: WalpostRowsUnsent
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, connector: shop }
            exp_annotations:
              summary: A row of shop has been unsent for 12m 0s
              runbook_url: docs/alerts.md#walpostrowsunsent
      - alertname: WalpostRowsUnsent
        eval_time: 14m
        exp_alerts: []

  - name: verification finds missing events, or keeps failing
    interval: 1m
    input_series:
      - { series: 'walpost_missing_events{instance="a", connector="shop"}', values: "0x5 3x5 0x50" }
      - { series: 'walpost_verify_failing{instance="a", connector="shop"}', values: "1x20 0x40" }
      - { series: 'walpost_verify_failing{instance="a", connector="loans"}', values: "1x60" }
    alert_rule_test:
      - alertname: WalpostEventsMissing
        eval_time: 5m
        exp_alerts: []
      - alertname: WalpostEventsMissing
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical, connector: shop }
            exp_annotations:
              summary: 3 events of shop are missing from Kafka
              runbook_url: docs/alerts.md#walposteventsmissing
      - alertname: WalpostEventsMissing
        eval_time: 13m
        exp_alerts: []
      - alertname: WalpostVerificationFails
        eval_time: 20m
        exp_alerts: []
      - alertname: WalpostVerificationFails
        eval_time: 31m
        exp_alerts:
          - exp_labels: { severity: warning, connector: loans }
            exp_annotations:
              summary: The delivery of loans cannot be verified
              runbook_url: docs/alerts.md#walpostverificationfails

  - name: a source, a sink and a reconciliation that do well say nothing
    interval: 1m
    input_series:
      - { series: 'walpost_build_info{instance="a", version="1"}', values: "1x60" }
      - { series: 'walpost_role{instance="a", connector="orders", role="active"}', values: "1x60" }
      - { series: 'walpost_role{instance="b", connector="orders", role="active"}', values: "0x60" }
      - { series: 'walpost_role{instance="a", connector="compare", role="active"}', values: "0x60" }
      - { series: 'walpost_state{instance="a", connector="compare", state="reconciling"}', values: "1x60" }
      - { series: 'walpost_position_bytes{instance="a", connector="orders", stage="delivered"}', values: "1+1x60" }
      - { series: 'walpost_lag_bytes{instance="a", connector="orders", stage="delivered"}', values: "0x60" }
      - { series: 'walpost_lag_seconds{instance="a", connector="orders", stage="delivered"}', values: "0x60" }
      - { series: 'walpost_delivery_seconds_bucket{instance="a", connector="orders", le="0.01"}', values: "0+60x60" }
      - { series: 'walpost_delivery_seconds_bucket{instance="a", connector="orders", le="+Inf"}', values: "0+60x60" }
      - { series: 'walpost_slot_wal_status{instance="a", connector="orders", status="reserved"}', values: "1x60" }
      - { series: 'walpost_slot_wal_status{instance="a", connector="orders", status="lost"}', values: "0x60" }
      - { series: 'walpost_slot_safe_wal_bytes{instance="a", connector="orders"}', values: "9e9x60" }
      - { series: 'walpost_slot_retained_bytes{instance="a", connector="orders"}', values: "1e6x60" }
      - { series: 'walpost_dropped_events_total{instance="a", connector="orders", reason="delete"}', values: "0+5x60" }
      - { series: 'walpost_dropped_events_total{instance="a", connector="orders", reason="poison"}', values: "3x60" }
      - { series: 'walpost_dead_letters_total{instance="a", connector="orders", cause="poison"}', values: "3x60" }
      - { series: 'walpost_lag_records{instance="a", connector="view", topic="order"}', values: "5x60" }
      - { series: 'walpost_events_total{instance="a", connector="view", topic="order"}', values: "0+9x60" }
      - { series: 'walpost_duplicate_events_total{instance="a", connector="view"}', values: "0x60" }
      - { series: 'walpost_oldest_waiting_seconds{instance="a", connector="view"}', values: "2x60" }
      - { series: 'walpost_reconcile_findings{instance="a", connector="compare", class="IN_FLIGHT"}', values: "3x60" }
      - { series: 'walpost_reconcile_last_run_timestamp_seconds{instance="a", connector="compare"}', values: "0+60x60" }
    promql_expr_test:
      - expr: ALERTS
        eval_time: 40m
        exp_samples: []

  - name: nobody answers, and the outage of one connector
    interval: 1m
    input_series:
      - { series: 'walpost_role{instance="a", connector="orders", role="active"}', values: "0x20" }
      - { series: 'walpost_role{instance="b", connector="orders", role="active"}', values: "0x20" }
    alert_rule_test:
      - alertname: WalpostAbsent
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: Prometheus cannot scrape any walpost process
              runbook_url: docs/alerts.md#walpostabsent
      - alertname: WalpostNobodyActive
        eval_time: 4m
        exp_alerts: []
      - alertname: WalpostNobodyActive
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical, connector: orders }
            exp_annotations:
              summary: No process is active for connector orders
              runbook_url: docs/alerts.md#walpostnobodyactive

  - name: the process of one connector ends, and that of another goes on
    interval: 1m
    input_series:
      - { series: 'walpost_build_info{instance="a", version="1"}', values: "1x200" }
      - { series: 'walpost_role{instance="a", connector="orders", role="active"}', values: "1x200" }
      - { series: 'walpost_role{instance="b", connector="billing", role="active"}', values: "1x10" }
    alert_rule_test:
      - alertname: WalpostGone
        eval_time: 10m
        exp_alerts: []
      - alertname: WalpostGone
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: critical, connector: billing }
            exp_annotations:
              summary: The process of connector billing has ended
              runbook_url: docs/alerts.md#walpostgone
      - alertname: WalpostGone
        eval_time: 140m
        exp_alerts: []

  - name: Kafka does not tell a sink what waits
    interval: 1m
    input_series:
      - { series: 'walpost_state{instance="a", connector="view", state="streaming"}', values: "1x30" }
      - { series: 'walpost_duplicate_events_total{instance="a", connector="view"}', values: "0x30" }
      - { series: 'walpost_waiting_events{instance="a", connector="view"}', values: "0x5" }
    alert_rule_test:
      - alertname: WalpostLagUnknown
        eval_time: 10m
        exp_alerts: []
      - alertname: WalpostLagUnknown
        eval_time: 25m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, connector: view, state: streaming }
            exp_annotations:
              summary: The lag of view is unknown
              runbook_url: docs/alerts.md#walpostlagunknown

  - name: Kafka does not take the events, and Postgres does not answer
    interval: 1m
    input_series:
      - { series: 'walpost_build_info{instance="a", version="1"}', values: "1x30" }
      - { series: 'walpost_role{instance="a", connector="orders", role="active"}', values: "1x30" }
      - { series: 'walpost_lag_seconds{instance="a", connector="orders", stage="delivered"}', values: "0+60x30" }
      - { series: 'walpost_position_bytes{instance="a", connector="orders", stage="delivered"}', values: "7x30" }
      - { series: 'walpost_delivery_seconds_bucket{instance="a", connector="orders", le="30"}', values: "0+97x30" }
      - { series: 'walpost_delivery_seconds_bucket{instance="a", connector="orders", le="60"}', values: "0+100x30" }
      - { series: 'walpost_delivery_seconds_bucket{instance="a", connector="orders", le="+Inf"}', values: "0+100x30" }
    alert_rule_test:
      - alertname: WalpostLate
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, connector: orders, stage: delivered }
            exp_annotations:
              summary: Events of orders have waited for Kafka for 10m 0s
              runbook_url: docs/alerts.md#walpostlate
      - alertname: WalpostSlow
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, connector: orders }
            exp_annotations:
              summary: The p99 latency of orders is 50s
              runbook_url: docs/alerts.md#walpostslow
      - alertname: WalpostLagUnknown
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, connector: orders, role: active }
            exp_annotations:
              summary: The lag of orders is unknown
              runbook_url: docs/alerts.md#walpostlagunknown

  - name: a slot that grows until the server gives it up
    interval: 1m
    input_series:
      - { series: 'walpost_build_info{instance="a", version="1"}', values: "1x30" }
      - { series: 'walpost_slot_retained_bytes{instance="a", connector="orders"}', values: "60e9x30" }
      - { series: 'walpost_slot_safe_wal_bytes{instance="a", connector="orders"}', values: "9e9x30" }
      - { series: 'walpost_slot_seconds_to_limit{instance="a", connector="orders"}', values: "7200x30" }
      - { series: 'walpost_slot_wal_status{instance="a", connector="orders", status="unreserved"}', values: "0x10 1x20" }
    alert_rule_test:
      - alertname: WalpostSlotRetains
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, connector: orders }
            exp_annotations:
              summary: The slot of orders retains 55.88GiB of WAL
              runbook_url: docs/alerts.md#walpostslotretains
      - alertname: WalpostSlotNearLimit
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, connector: orders }
            exp_annotations:
              summary: The slot of orders is close to its WAL retention limit
              runbook_url: docs/alerts.md#walpostslotnearlimit
      - alertname: WalpostSlotAtRisk
        eval_time: 9m
        exp_alerts: []
      - alertname: WalpostSlotAtRisk
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, connector: orders, status: unreserved }
            exp_annotations:
              summary: The slot of orders is invalidated or about to be
              runbook_url: docs/alerts.md#walpostslotatrisk

  - name: the first event that is left out or becomes a dead letter, whose series begins with it
    interval: 1m
    input_series:
      - { series: 'walpost_build_info{instance="a", version="1"}', values: "1x60" }
      - { series: 'walpost_dropped_events_total{instance="a", connector="orders", reason="poison"}', values: "_x20 1x40" }
      - { series: 'walpost_dead_letters_total{instance="a", connector="view", cause="poison"}', values: "_x20 1x40" }
    alert_rule_test:
      - alertname: WalpostEventsDropped
        eval_time: 22m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, connector: orders, reason: poison }
            exp_annotations:
              summary: Events of orders were skipped (poison)
              runbook_url: docs/alerts.md#walposteventsdropped
      - alertname: WalpostEventsDropped
        eval_time: 50m
        exp_alerts: []
      - alertname: WalpostDeadLetters
        eval_time: 22m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, connector: view, cause: poison }
            exp_annotations:
              summary: Events of view went to the dead-letter topic (poison)
              runbook_url: docs/alerts.md#walpostdeadletters
      - alertname: WalpostDeadLetters
        eval_time: 50m
        exp_alerts: []

  - name: dead letters alert until they are replayed, also across an outage, and lost ones are critical
    interval: 1m
    input_series:
      - { series: 'walpost_pending_dead_letters{instance="a", connector="orders"}', values: "0x9 2x40 stale _x28 2x9 0x20" }
      - { series: 'walpost_pending_dead_letters{instance="ended", connector="orders"}', values: "0x9 2x10 stale" }
      - { series: 'walpost_dead_letters_total{instance="a", connector="orders", cause="poison"}', values: "_x10 2x74 3x25" }
      - { series: 'walpost_lost_dead_letters{instance="a", connector="orders"}', values: "0x99 3x10" }
    alert_rule_test:
      - { alertname: WalpostDeadLetters, eval_time: 5m, exp_alerts: [] }
      - alertname: WalpostDeadLetters
        eval_time: 12m
        exp_alerts: &pending
          - exp_labels: { severity: warning, connector: orders }
            exp_annotations:
              summary: Events of orders went to the dead-letter topic (pending)
              runbook_url: docs/alerts.md#walpostdeadletters
      - { alertname: WalpostDeadLetters, eval_time: 45m, exp_alerts: *pending }
      - { alertname: WalpostDeadLetters, eval_time: 70m, exp_alerts: *pending }
      - { alertname: WalpostDeadLetters, eval_time: 92m, exp_alerts: [] }
      - { alertname: WalpostDeadLettersLost, eval_time: 92m, exp_alerts: [] }
      - alertname: WalpostDeadLettersLost
        eval_time: 102m
        exp_alerts:
          - exp_labels: { severity: critical, connector: orders }
            exp_annotations:
              summary: 3 pending dead-letter records of orders were deleted
              runbook_url: docs/alerts.md#walpostdeadletterslost

  - name: a sink that stands, one that only meets repetitions, and an event that waits
    interval: 1m
    input_series:
      - { series: 'walpost_build_info{instance="a", version="1"}', values: "1x60" }
      - { series: 'walpost_lag_records{instance="a", connector="view", topic="order"}', values: "4x60" }
      - { series: 'walpost_lag_records{instance="b", connector="view", topic="order"}', values: "3x60" }
      - { series: 'walpost_duplicate_events_total{instance="a", connector="view"}', values: "5x60" }
      - { series: 'walpost_lag_records{instance="a", connector="again", topic="order"}', values: "3x60" }
      - { series: 'walpost_duplicate_events_total{instance="a", connector="again"}', values: "0+5x60" }
      - { series: 'walpost_oldest_waiting_seconds{instance="a", connector="view"}', values: "0+60x60" }
    alert_rule_test:
      - alertname: WalpostSinkStands
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: critical, connector: view }
            exp_annotations:
              summary: Sink view has 7 pending records and is stalled
              runbook_url: docs/alerts.md#walpostsinkstands
      - alertname: WalpostEventWaits
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, connector: view }
            exp_annotations:
              summary: Sink view has waited for an earlier version for 20m 0s; replay or resend that version, or skip it with inbox_repair
              runbook_url: docs/alerts.md#walposteventwaits

  - name: keys that differ, and comparisons that stopped
    interval: 1m
    input_series:
      - { series: 'walpost_build_info{instance="a", version="1"}', values: "1x90" }
      - { series: 'walpost_reconcile_findings{instance="a", connector="compare", class="MISSING_EVENT"}', values: "2x90" }
      - { series: 'walpost_reconcile_last_run_timestamp_seconds{instance="a", connector="compare"}', values: "0x90" }
    alert_rule_test:
      - alertname: WalpostDifferent
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, connector: compare, class: MISSING_EVENT }
            exp_annotations:
              summary: "compare: 2 keys differ (MISSING_EVENT)"
              runbook_url: docs/alerts.md#walpostdifferent
      - alertname: WalpostNotCompared
        eval_time: 59m
        exp_alerts: []
      - alertname: WalpostNotCompared
        eval_time: 70m
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, connector: compare }
            exp_annotations:
              summary: "compare: last compared 1h 10m 0s ago"
              runbook_url: docs/alerts.md#walpostnotcompared

  - name: a verified time that falls behind, and a cause that no comparison clears
    interval: 1m
    input_series:
      - { series: 'walpost_verified_through_timestamp_seconds{instance="a", connector="shop"}', values: "0x90" }
      - { series: 'walpost_verified_through_timestamp_seconds{instance="a", connector="loans"}', values: "0+60x90" }
      - { series: 'walpost_loss_causes{instance="a", connector="shop"}', values: "1x90" }
      - { series: 'walpost_loss_causes{instance="a", connector="loans"}', values: "0x7 1x2 0x80" }
    alert_rule_test:
      - alertname: WalpostNotVerified
        eval_time: 64m
        exp_alerts: []
      - alertname: WalpostNotVerified
        eval_time: 70m
        exp_alerts:
          - exp_labels: { severity: warning, connector: shop }
            exp_annotations:
              summary: The delivery of shop is not verified for the last 1h 10m 0s
              runbook_url: docs/alerts.md#walpostnotverified
      - alertname: WalpostEventsMayBeMissing
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: critical, connector: shop }
            exp_annotations:
              summary: Events of shop may be missing from Kafka
              runbook_url: docs/alerts.md#walposteventsmaybemissing

  - name: a mark that a snapshot clears raises no alert
    interval: 1m
    input_series:
      - { series: 'walpost_marked_tables{instance="a", connector="shop"}', values: "2x30" }
      - { series: 'walpost_marked_tables{instance="a", connector="loans"}', values: "0x15 1x5 0x8" }
    alert_rule_test:
      - alertname: WalpostTopicsMayDiffer
        eval_time: 20m
        exp_alerts:
          - exp_labels: { severity: warning, connector: shop }
            exp_annotations:
              summary: Topics of shop may differ from their tables
              runbook_url: docs/alerts.md#walposttopicsmaydiffer

  - name: a lasting problem in the status alerts, unlike a brief one, a wait or a pause
    interval: 1m
    input_series:
      - { series: 'walpost_status_level{instance="a", connector="shop", level="attention"}', values: "1 1 0x8" }
      - { series: 'walpost_status_level{instance="a", connector="shop", level="stalled"}', values: "0 0 1 0x7" }
      - { series: 'walpost_status_level{instance="a", connector="shop", level="failed"}', values: "0 0 0 1x3 0x3" }
      - { series: 'walpost_status_level{instance="b", connector="shop", level="attention"}', values: "0x10" }
      - { series: 'walpost_status_level{instance="b", connector="shop", level="well"}', values: "1x10" }
      - { series: 'walpost_status_level{instance="a", connector="brief", level="attention"}', values: "0 0 1 1 1 0x5" }
      - { series: 'walpost_status_level{instance="a", connector="starting", level="waiting"}', values: "1x10" }
      - { series: 'walpost_status_level{instance="a", connector="paused", level="paused"}', values: "1x10" }
    alert_rule_test:
      - alertname: WalpostNeedsAttention
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: warning, connector: shop }
            exp_annotations:
              summary: Connector shop needs attention; run walpost status
              runbook_url: docs/alerts.md#walpostneedsattention
      - alertname: WalpostNeedsAttention
        eval_time: 7m
        exp_alerts: []

  - name: a slot is near its limit by its share of that limit
    interval: 1m
    input_series:
      - { series: 'walpost_slot_retained_bytes{instance="a", connector="healthy"}', values: "1e8x10" }
      - { series: 'walpost_slot_safe_wal_bytes{instance="a", connector="healthy"}', values: "3.9e9x10" }
      - { series: 'walpost_slot_limit_bytes{instance="a", connector="healthy"}', values: "4e9x10" }
      - { series: 'walpost_slot_seconds_to_limit{instance="a", connector="healthy"}', values: "3600x10" }
      - { series: 'walpost_slot_retained_bytes{instance="a", connector="full"}', values: "3.5e9x10" }
      - { series: 'walpost_slot_safe_wal_bytes{instance="a", connector="full"}', values: "5e8x10" }
      - { series: 'walpost_slot_limit_bytes{instance="a", connector="full"}', values: "4e9x10" }
      - { series: 'walpost_slot_retained_bytes{instance="a", connector="dropping"}', values: "2e9x10" }
      - { series: 'walpost_slot_safe_wal_bytes{instance="a", connector="dropping"}', values: "98e9x10" }
      - { series: 'walpost_slot_limit_bytes{instance="a", connector="dropping"}', values: "4e9x10" }
      - { series: 'walpost_slot_seconds_to_limit{instance="a", connector="dropping"}', values: "3600x10" }
    alert_rule_test:
      - alertname: WalpostSlotNearLimit
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, connector: full }
            exp_annotations:
              summary: The slot of full is close to its WAL retention limit
              runbook_url: docs/alerts.md#walpostslotnearlimit
          - exp_labels: { severity: critical, instance: a, connector: dropping }
            exp_annotations:
              summary: The slot of dropping is close to its WAL retention limit
              runbook_url: docs/alerts.md#walpostslotnearlimit

  - name: production dies beside staging, and alerts until its target is removed
    interval: 1m
    input_series:
      - { series: 'up{job="walpost", env="staging", instance="a"}', values: "1x300" }
      - { series: 'walpost_build_info{job="walpost", env="staging", instance="a"}', values: "1x300" }
      - { series: 'walpost_role{job="walpost", env="staging", instance="a", connector="shop", role="active"}', values: "1x300" }
      - { series: 'up{job="walpost", env="prod", instance="b"}', values: "1x10 0x260 stale" }
      - { series: 'walpost_role{job="walpost", env="prod", instance="b", connector="shop", role="active"}', values: "1x10 stale" }
    alert_rule_test:
      - { alertname: WalpostGone, eval_time: 15m, exp_alerts: [] }
      - alertname: WalpostGone
        eval_time: 17m
        exp_alerts: &production
          - exp_labels: { severity: critical, job: walpost, env: prod, connector: shop }
            exp_annotations: &gone
              summary: The process of connector shop has ended
              runbook_url: docs/alerts.md#walpostgone
      - { alertname: WalpostGone, eval_time: 270m, exp_alerts: *production }
      - { alertname: WalpostAbsent, eval_time: 270m, exp_alerts: [] }
      - { alertname: WalpostGone, eval_time: 290m, exp_alerts: [] }

  - name: the only process dies, and its alert has the labels that route it
    interval: 1m
    input_series:
      - { series: 'up{job="outbox", team="sales", instance="a"}', values: "1x10 0x20 1x10" }
      - { series: 'walpost_role{job="outbox", team="sales", instance="a", connector="shop", role="active"}', values: "1x10 stale _x20 1x10" }
    alert_rule_test:
      - alertname: WalpostGone
        eval_time: 30m
        exp_alerts:
          - { exp_labels: { severity: critical, job: outbox, team: sales, connector: shop }, exp_annotations: *gone }
      - { alertname: WalpostGone, eval_time: 33m, exp_alerts: [] }

  - name: an installation that Prometheus has never reached
    interval: 1m
    input_series:
      - { series: 'up{job="walpost", env="staging", instance="a"}', values: "1x10" }
      - { series: 'up{job="walpost", env="staging", instance="b"}', values: "0x10" }
      - { series: 'walpost_build_info{job="walpost", env="staging", instance="a"}', values: "1x10" }
      - { series: 'up{job="walpost", env="prod", instance="c"}', values: "0x10" }
      - { series: 'up{job="postgres", env="prod", instance="d"}', values: "0x10" }
    alert_rule_test:
      - alertname: WalpostAbsent
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical, job: walpost, env: prod }
            exp_annotations:
              summary: Prometheus cannot scrape any walpost process
              runbook_url: docs/alerts.md#walpostabsent

  - name: a standby takes over from a dead process, and a rollout replaces both pods, without an alert
    interval: 1m
    input_series:
      - { series: 'walpost_build_info{namespace="staging"}', values: "1x50" }
      - { series: 'up{job="walpost", namespace="prod", instance="a", pod="a", node="1", pod_template_hash="old"}', values: "1x10 0x20 stale" }
      - { series: 'up{job="walpost", namespace="prod", instance="b", pod="b", node="2", pod_template_hash="old"}', values: "1x30 stale" }
      - { series: 'up{job="walpost", namespace="prod", instance="c", pod="c", node="3", pod_template_hash="new"}', values: "_x30 1x20" }
      - { series: 'walpost_role{job="walpost", namespace="prod", instance="a", pod="a", node="1", pod_template_hash="old", connector="shop", role="active"}', values: "1x10 stale" }
      - { series: 'walpost_role{job="walpost", namespace="prod", instance="b", pod="b", node="2", pod_template_hash="old", connector="shop", role="active"}', values: "0x10 1x19 stale" }
      - { series: 'walpost_role{job="walpost", namespace="prod", instance="c", pod="c", node="3", pod_template_hash="new", connector="shop", role="active"}', values: "_x30 1x20" }
    promql_expr_test:
      - { expr: 'last_over_time(ALERTS{alertstate="firing"}[50m])', eval_time: 50m, exp_samples: [] }

  - name: the pods of a StatefulSet are one installation, also with their own labels mapped
    interval: 1m
    input_series:
      - { series: 'walpost_build_info{job="walpost", instance="a", kubernetes_pod_name="a", pod_name="a", statefulset_kubernetes_io_pod_name="a", apps_kubernetes_io_pod_index="0", controller_revision_hash="r0"}', values: "1x20" }
      - { series: 'walpost_role{job="walpost", instance="a", kubernetes_pod_name="a", pod_name="a", statefulset_kubernetes_io_pod_name="a", apps_kubernetes_io_pod_index="0", controller_revision_hash="r0", connector="shop", role="active"}', values: "1x20" }
      - { series: 'walpost_role{job="walpost", instance="b", kubernetes_pod_name="b", pod_name="b", statefulset_kubernetes_io_pod_name="b", apps_kubernetes_io_pod_index="1", controller_revision_hash="r1", connector="shop", role="active"}', values: "0x20" }
    promql_expr_test:
      - { expr: 'ALERTS', eval_time: 20m, exp_samples: [] }

  - name: pods that never report replace a dead one, with a gap between their targets
    interval: 1m
    input_series:
      - { series: 'up{namespace="prod", instance="a", pod="a"}', values: "1x10 stale" }
      - { series: 'walpost_role{namespace="prod", instance="a", pod="a", connector="shop", role="active"}', values: "1x10 stale" }
      - { series: 'up{namespace="prod", instance="b", pod="b"}', values: "_x20 0x120 stale" }
      - { series: 'up{namespace="prod", instance="c", pod="c"}', values: "_x150 0x10" }
    alert_rule_test:
      - alertname: WalpostGone
        eval_time: 18m
        exp_alerts: &namespace
          - { exp_labels: { severity: critical, namespace: prod, connector: shop }, exp_annotations: *gone }
      - { alertname: WalpostGone, eval_time: 148m, exp_alerts: *namespace }
      - { alertname: WalpostGone, eval_time: 151m, exp_alerts: *namespace }
      - { alertname: WalpostGone, eval_time: 160m, exp_alerts: *namespace }

  - name: a healthy installation with the same connector names and address hides no alert, and gets none
    interval: 1m
    input_series:
      - { series: 'walpost_build_info{env="staging", instance="a"}', values: "1x70" }
      - { series: 'walpost_role{env="prod", instance="a", connector="idle", role="active"}', values: "0x70" }
      - { series: 'walpost_role{env="staging", instance="a", connector="idle", role="active"}', values: "1x70" }
      - { series: 'walpost_state{env="prod", instance="a", connector="idle", state="reconciling"}', values: "0x70" }
      - { series: 'walpost_state{env="staging", instance="a", connector="idle", state="reconciling"}', values: "1x70" }
      - { series: 'walpost_role{env="prod", instance="a", connector="shop", role="active"}', values: "1x70" }
      - { series: 'walpost_role{env="staging", instance="a", connector="shop", role="active"}', values: "1x70" }
      - { series: 'walpost_position_bytes{env="prod", instance="a", connector="shop", stage="delivered"}', values: "7x70" }
      - { series: 'walpost_position_bytes{env="staging", instance="a", connector="shop", stage="delivered"}', values: "7x70" }
      - { series: 'walpost_lag_bytes{env="staging", instance="a", connector="shop", stage="delivered"}', values: "0x70" }
      - { series: 'walpost_status_level{env="prod", instance="a", connector="shop", level="failed"}', values: "1x70" }
      - { series: 'walpost_status_level{env="staging", instance="a", connector="shop", level="failed"}', values: "0x70" }
      - { series: 'walpost_delivery_seconds_bucket{env="prod", instance="a", connector="shop", le="60"}', values: "0+1x70" }
      - { series: 'walpost_delivery_seconds_bucket{env="prod", instance="a", connector="shop", le="+Inf"}', values: "0+1x70" }
      - { series: 'walpost_dead_letters_total{env="prod", instance="a", connector="shop", cause="poison"}', values: "0+1x70" }
      - { series: 'walpost_pending_dead_letters{env="staging", instance="a", connector="shop"}', values: "0x70" }
      - { series: 'walpost_lost_dead_letters{env="prod", instance="a", connector="shop"}', values: "1x70" }
      - { series: 'walpost_missing_events{env="prod", instance="a", connector="shop"}', values: "1x70" }
      - { series: 'walpost_loss_causes{env="prod", instance="a", connector="shop"}', values: "1x70" }
      - { series: 'walpost_marked_tables{env="prod", instance="a", connector="shop"}', values: "1x70" }
      - { series: 'walpost_verify_failing{env="prod", instance="a", connector="shop"}', values: "1x70" }
      - { series: 'walpost_verified_through_timestamp_seconds{env="prod", instance="a", connector="shop"}', values: "0x70" }
      - { series: 'walpost_verified_through_timestamp_seconds{env="staging", instance="a", connector="shop"}', values: "0+60x70" }
      - { series: 'walpost_mark_failing{env="prod", instance="a", connector="shop"}', values: "1x70" }
      - { series: 'walpost_oldest_unsent_seconds{env="prod", instance="a", connector="shop"}', values: "400x70" }
      - { series: 'walpost_lag_records{env="prod", instance="a", connector="view", topic="t"}', values: "5x70" }
      - { series: 'walpost_lag_records{env="staging", instance="a", connector="view", topic="t"}', values: "5x70" }
      - { series: 'walpost_events_total{env="prod", instance="a", connector="view", topic="t"}', values: "9x70" }
      - { series: 'walpost_events_total{env="staging", instance="a", connector="view", topic="t"}', values: "0+9x70" }
    promql_expr_test:
      - expr: count by (alertname, env) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="WalpostNobodyActive", env="prod"}', value: 1 }
          - { labels: '{alertname="WalpostNeedsAttention", env="prod"}', value: 1 }
          - { labels: '{alertname="WalpostSlow", env="prod"}', value: 1 }
          - { labels: '{alertname="WalpostLagUnknown", env="prod"}', value: 1 }
          - { labels: '{alertname="WalpostDeadLetters", env="prod"}', value: 1 }
          - { labels: '{alertname="WalpostDeadLettersLost", env="prod"}', value: 1 }
          - { labels: '{alertname="WalpostEventsMissing", env="prod"}', value: 1 }
          - { labels: '{alertname="WalpostEventsMayBeMissing", env="prod"}', value: 1 }
          - { labels: '{alertname="WalpostTopicsMayDiffer", env="prod"}', value: 1 }
          - { labels: '{alertname="WalpostVerificationFails", env="prod"}', value: 1 }
          - { labels: '{alertname="WalpostNotVerified", env="prod"}', value: 1 }
          - { labels: '{alertname="WalpostMarkingStalled", env="prod"}', value: 1 }
          - { labels: '{alertname="WalpostRowsUnsent", env="prod"}', value: 1 }
          - { labels: '{alertname="WalpostSinkStands", env="prod"}', value: 1 }
