# Alert rules for Prometheus. Each runbook_url is a path in this repository: prefix it with the URL
# of your copy. Adjust the thresholds as needed, and test the rules with `promtool test rules
# monitoring/alerts_test.yaml`.
#
# Processes belong to one installation if their labels differ only in those that name a process, its
# pod or its node. Every other label separates installations, and stays on their alerts. A rule file
# has no variables, so the rules repeat that list. To extend it, replace "(instance," everywhere.
groups:
  - name: walpost
    rules:
      - record: walpost:connector_target_down
        # The connectors of each installation that has a target that is down. The rule reads its own
        # result, so it remembers a connector however long ago a process has reported it.
        expr: |
          group without (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name, role) (
            last_over_time(walpost_role[2h]) or last_over_time(walpost:connector_target_down[2h])
          )
            and ignoring (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name, connector) up == 0

      - alert: WalpostAbsent
        # An installation without a known connector can be recognized only by the name of its job.
        expr: |
          absent(walpost_build_info)
            or max without (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name) (up{job=~"(?i).*walpost.*"}) == 0
            unless ignoring (connector) walpost:connector_target_down
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: Prometheus cannot scrape any walpost process
          runbook_url: docs/alerts.md#walpostabsent

      - alert: WalpostNobodyActive
        # A reconciliation reads and is never active.
        expr: |
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name, role) (walpost_role{role="active"}) == 0
            unless ignoring (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name, state) walpost_state{state="reconciling"} == 1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: No process is active for connector {{ $labels.connector }}
          runbook_url: docs/alerts.md#walpostnobodyactive

      - alert: WalpostGone
        # No process reports the connector any more. The 15 min bridge the replacement of a pod.
        expr: |
          group without (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name, role) (
            last_over_time(walpost_role[2h]) or last_over_time(walpost:connector_target_down[15m])
          )
            unless ignoring (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name, role) walpost_role
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The process of connector {{ $labels.connector }} has ended
          runbook_url: docs/alerts.md#walpostgone

      - alert: WalpostNeedsAttention
        # Covers every problem of `walpost status`. The level is no label of the alert, so that a
        # change between these levels does not restart the wait.
        expr: |
          max without (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name, level) (
            walpost_status_level{level=~"failed|stalled|attention"}
          ) == 1
        for: 4m
        labels: { severity: warning }
        annotations:
          summary: Connector {{ $labels.connector }} needs attention; run walpost status
          runbook_url: docs/alerts.md#walpostneedsattention

      - alert: WalpostLate
        expr: walpost_lag_seconds{stage="delivered"} > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Events of {{ $labels.connector }} have waited for Kafka for {{ $value | humanizeDuration }}
          runbook_url: docs/alerts.md#walpostlate

      - alert: WalpostSlow
        expr: |
          histogram_quantile(0.99,
            sum without (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name) (rate(walpost_delivery_seconds_bucket[5m]))
          ) > 30
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The p99 latency of {{ $labels.connector }} is {{ $value | humanizeDuration }}
          runbook_url: docs/alerts.md#walpostslow

      - alert: WalpostLagUnknown
        expr: |
          walpost_role{role="active"} == 1
            and ignoring (role, stage) walpost_position_bytes{stage="delivered"}
            unless ignoring (role, stage) walpost_lag_bytes{stage="delivered"}
            or walpost_state{state=~"streaming|retrying"} == 1
            and ignoring (state) walpost_duplicate_events_total
            unless ignoring (state) walpost_waiting_events
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The lag of {{ $labels.connector }} is unknown
          runbook_url: docs/alerts.md#walpostlagunknown

      - alert: WalpostSlotAtRisk
        expr: walpost_slot_wal_status{status=~"unreserved|lost"} == 1
        labels: { severity: critical }
        annotations:
          summary: The slot of {{ $labels.connector }} is invalidated or about to be
          runbook_url: docs/alerts.md#walpostslotatrisk

      - alert: WalpostSlotNearLimit
        # A healthy slot grows and shrinks, so the forecast counts only from a quarter of the limit.
        expr: |
          walpost_slot_safe_wal_bytes / (walpost_slot_safe_wal_bytes + walpost_slot_retained_bytes) < 0.25
            or (walpost_slot_seconds_to_limit < 4 * 3600
              unless walpost_slot_retained_bytes / walpost_slot_limit_bytes < 0.25)
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: The slot of {{ $labels.connector }} is close to its WAL retention limit
          runbook_url: docs/alerts.md#walpostslotnearlimit

      - alert: WalpostSlotRetains
        expr: walpost_slot_retained_bytes > 50e9
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The slot of {{ $labels.connector }} retains {{ $value | humanize1024 }}B of WAL
          runbook_url: docs/alerts.md#walpostslotretains

      - alert: WalpostSynchronousStandby
        expr: walpost_synchronous_standby == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Postgres counts {{ $labels.connector }} as a synchronous standby; list only replicas in synchronous_standby_names
          runbook_url: docs/alerts.md#walpostsynchronousstandby

      - alert: WalpostEventsDropped
        # A series begins with its first event, which `increase` does not see.
        expr: |
          increase(walpost_dropped_events_total{reason!~"delete|truncate|skipped|prefix|filtered"}[15m]) > 0
            or walpost_dropped_events_total{reason!~"delete|truncate|skipped|prefix|filtered"} unless walpost_dropped_events_total offset 15m
        labels: { severity: warning }
        annotations:
          summary: Events of {{ $labels.connector }} were skipped ({{ $labels.reason }})
          runbook_url: docs/alerts.md#walposteventsdropped

      - alert: WalpostDeadLetters
        # While the count is unknown, the last one holds for 2 h, and new records alert for 15 min.
        expr: |
          (max without (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name) (walpost_pending_dead_letters)
            or last_over_time(max without (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name) (walpost_pending_dead_letters)[2h:1m])) > 0
          or (increase(walpost_dead_letters_total[15m]) > 0
            or walpost_dead_letters_total unless walpost_dead_letters_total offset 15m)
            unless ignoring (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name, cause) walpost_pending_dead_letters
        labels: { severity: warning }
        annotations:
          summary: Events of {{ $labels.connector }} went to the dead-letter topic ({{ or $labels.cause "pending" }})
          runbook_url: docs/alerts.md#walpostdeadletters

      - alert: WalpostDeadLettersLost
        expr: max without (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name) (walpost_lost_dead_letters) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} pending dead-letter records of {{ $labels.connector }} were deleted"
          runbook_url: docs/alerts.md#walpostdeadletterslost

      - alert: WalpostEventsMissing
        expr: max without (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name) (walpost_missing_events) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} events of {{ $labels.connector }} are missing from Kafka"
          runbook_url: docs/alerts.md#walposteventsmissing

      - alert: WalpostEventsMayBeMissing
        expr: max without (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name) (walpost_loss_causes) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: Events of {{ $labels.connector }} may be missing from Kafka
          runbook_url: docs/alerts.md#walposteventsmaybemissing

      - alert: WalpostTopicsMayDiffer
        expr: max without (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name) (walpost_marked_tables) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: Topics of {{ $labels.connector }} may differ from their tables
          runbook_url: docs/alerts.md#walposttopicsmaydiffer

      - alert: WalpostVerificationFails
        expr: max without (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name) (walpost_verify_failing) == 1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: The delivery of {{ $labels.connector }} cannot be verified
          runbook_url: docs/alerts.md#walpostverificationfails

      - alert: WalpostNotVerified
        expr: time() - max without (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name) (walpost_verified_through_timestamp_seconds) > 3600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The delivery of {{ $labels.connector }} is not verified for the last {{ $value | humanizeDuration }}
          runbook_url: docs/alerts.md#walpostnotverified

      - alert: WalpostMarkingStalled
        expr: max without (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name) (walpost_mark_failing == 1 or walpost_mark_lag_seconds > 60)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Delivered rows of {{ $labels.connector }} are not marked as sent
          runbook_url: docs/alerts.md#walpostmarkingstalled

      - alert: WalpostRowsUnsent
        expr: max without (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name) (walpost_oldest_unsent_seconds) > 300
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A row of {{ $labels.connector }} has been unsent for {{ $value | humanizeDuration }}
          runbook_url: docs/alerts.md#walpostrowsunsent

      - alert: WalpostSinkStands
        expr: |
          sum without (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name, topic) (walpost_lag_records) > 0
            unless sum without (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name, topic) (rate(walpost_events_total[10m])) > 0
            unless sum without (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name) (rate(walpost_duplicate_events_total[10m])) > 0
            or sum without (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name, topic) (walpost_lag_records or walpost_stalled_seconds * 0)
            and max without (instance, pod, node, pod_template_hash, controller_revision_hash, statefulset_kubernetes_io_pod_name, apps_kubernetes_io_pod_index, pod_name, pod_ip, node_name, kubernetes_pod_name, kubernetes_node, k8s_pod_name, k8s_pod_uid, k8s_node_name, k8s_replicaset_name) (walpost_stalled_seconds) > 30
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: Sink {{ $labels.connector }} has {{ $value }} pending records and is stalled
          runbook_url: docs/alerts.md#walpostsinkstands

      - alert: WalpostEventWaits
        expr: walpost_oldest_waiting_seconds > 600
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Sink {{ $labels.connector }} has waited for an earlier version for {{ $value | humanizeDuration }}; replay or resend that version, or skip it with inbox_repair
          runbook_url: docs/alerts.md#walposteventwaits

      - alert: WalpostDifferent
        expr: walpost_reconcile_findings{class!="IN_FLIGHT"} > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.connector }}: {{ $value }} keys differ ({{ $labels.class }})"
          runbook_url: docs/alerts.md#walpostdifferent

      - alert: WalpostNotCompared
        expr: time() - walpost_reconcile_last_run_timestamp_seconds > 3600
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.connector }}: last compared {{ $value | humanizeDuration }} ago"
          runbook_url: docs/alerts.md#walpostnotcompared
