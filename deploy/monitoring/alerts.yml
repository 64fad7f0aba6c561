# Alert rules for nodes and verge-cloud. docs/operate/monitoring.md says what to do for each, by its name.

groups:
  - name: verge-node
    rules:
      # An issuer that is down fires once, and not for each unit that is scraped through it.
      - alert: VergeDown
        expr: |
          up{job=~"verge.*"} == 0
          unless on (via) label_replace(up{job=~"verge.*"} == 0, "via", "$1", "instance", "(.+)")
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."

      - alert: VergeAbsent
        expr: absent(up{job=~"verge.*"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus finds no node to scrape."

      # A pod that is deleted or cannot be scheduled has no `up` that could be 0.
      - alert: VergeVanished
        expr: |
          group by (job, instance) (max_over_time(up{job=~"verge.*"}[1h]))
          unless on (job, instance) up{job=~"verge.*"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is no longer among the targets of Prometheus."

      - alert: VergeConfigFailed
        expr: verge_alarms{alarm="config"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A change of configuration failed at {{ $labels.instance }}."

      - alert: VergeStorageNotWritable
        expr: verge_storage_writable == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses messages that need storing."

      - alert: VergeDiskFilling
        expr: |
          verge_storage_free_bytes < 0.15 * verge_storage_size_bytes
          or verge_storage_free_bytes < 2 * verge_storage_reserve_bytes
          or (
            verge_storage_free_bytes < 0.4 * verge_storage_size_bytes
            and predict_linear(verge_storage_free_bytes[6h], 86400) < 0
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of disk left."

      - alert: VergeStorageDamaged
        expr: |
          verge_storage_readable == 0
          or increase(verge_storage_left_out_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot read stored data."

      # A store that refuses writes or fails reads raises this alarm too, and has its own alerts.
      - alert: VergeStorageAlarm
        expr: |
          verge_alarms{alarm="storage"} > 0
          unless on (job, instance) (verge_storage_writable == 0 or verge_storage_readable == 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports a problem with its storage."

      - alert: VergeMemoryFull
        expr: verge_memory_used_bytes > verge_memory_full_bytes
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses new clients and subscriptions for lack of memory."

      # The series appears with its first count, which increase() does not see.
      - alert: VergeClientsRefused
        expr: |
          increase(verge_connections_closed_total{reason=~"open_files_full|listener_full"}[10m]) > 0
          or (
            verge_connections_closed_total{reason=~"open_files_full|listener_full"}
            unless verge_connections_closed_total{reason=~"open_files_full|listener_full"} offset 10m
            and on (job, instance) verge_mesh_members offset 10m
          )
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses connections: {{ $labels.reason }}."

      - alert: VergeQueueFilling
        expr: verge_alarms{alarm="queue"} > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A queue at {{ $labels.instance }} has reached half its bound."

      # A message for a session or stream that has just ended is no fault.
      - alert: VergeMessagesDropped
        expr: sum without (class) (increase(verge_ledger_dropped_debts_total{reason!~"session_ended|stream_ended"}[10m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} dropped acknowledged messages: {{ $labels.reason }}."

      - alert: VergeLedgerImbalance
        expr: verge_ledger_imbalance_debts != 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} lost a delivery or counted one twice."

      - alert: VergeRetainedSuperseded
        expr: increase(verge_retained_superseded_messages_total[10m]) > 0
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} delivered retained messages after a newer value, and repeated that value."

  - name: verge-access
    rules:
      # An enrolled certificate renews with 60 days left, so it gets here only if that keeps failing.
      - alert: VergeCertificateExpiring
        expr: min by (job, instance, setting) (verge_certificate_expiry_timestamp_seconds) - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "A certificate in {{ $labels.setting }} of {{ $labels.instance }} expires within two weeks."

      - alert: VergeCertificateAlarm
        expr: verge_alarms{alarm="certificate"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports a problem with a certificate."

      - alert: VergeSettingsRefused
        expr: verge_alarms{alarm="settings"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses the mesh's settings, and may serve banned clients."

      - alert: VergeGrantViolated
        expr: increase(verge_mesh_grant_violations_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A peer of {{ $labels.instance }} went beyond its grant: {{ $labels.kind }}."

      - alert: VergeRevocationListStale
        expr: verge_revocation_stale_issuers > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a revocation list that is out of date."

      - alert: VergeAuthBackendFailing
        expr: |
          increase(verge_authentication_results_total{result="failed"}[10m]) > 0
          or increase(verge_authorization_source_failures_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.link }}{{ $labels.source }} fails to decide for clients of {{ $labels.instance }}."

      # Set the threshold above your usual rate. A wide subscription causes withheld deliveries by design.
      - alert: VergeDenialsHigh
        expr: |
          rate(verge_authentication_results_total{result="deny"}[5m]) > 1
          or rate(verge_authorization_denied_total{action!="receive"}[5m]) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} denies {{ $value | humanize }} logins or requests a second."

  - name: verge-mesh
    rules:
      # One alert per member, however many nodes miss it.
      - alert: VergeMemberDown
        expr: count by (peer) (verge_mesh_member_up == 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.peer }} is down for {{ $value }} of its peers."

      - alert: VergeMessagesWaitForPeer
        expr: max by (peer) (verge_custody_oldest_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Messages have waited {{ $value | humanizeDuration }} for {{ $labels.peer }}."

      - alert: VergeMessagesUnrouted
        expr: verge_custody_held{part="unrouted_messages"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} messages wait at {{ $labels.instance }} until it reaches its mesh."

      # Many nodes report the same cause of the next three, so each fires once for all of them.
      - alert: VergeDecommissionNear
        expr: count(verge_alarms{alarm="decommission"} > 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A member has been away for a week, or for half of mesh.forget_after, and messages wait for it."

      - alert: VergeCustodyGivenUp
        expr: max by (part) (increase(verge_custody_given_up_total[10m])) > 0
        labels: {severity: critical}
        annotations:
          summary: "A node was decommissioned while it held {{ $labels.part }}."

      - alert: VergeTwinNodes
        expr: count(verge_alarms{alarm="twin"} > 0)
        labels: {severity: critical}
        annotations:
          summary: "Two nodes have run under one name, as from copies of one disk."

      - alert: VergeLinkSaturated
        expr: increase(verge_messages_dropped_qos0_total{reason="link_full"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} dropped QoS 0 messages of class {{ $labels.class }} on a full link."

      - alert: VergeClockOffset
        expr: abs(verge_mesh_clock_offset_seconds) > 2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The clocks of {{ $labels.peer }} and {{ $labels.instance }} differ by {{ $value | humanizeDuration }}."

      - alert: VergeHandoverUnreachable
        expr: increase(verge_handover_unreachable_sessions_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} served clients without their old node."

      - alert: VergeOrderGivenUp
        expr: increase(verge_handover_order_given_up_total[10m]) > 0
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} may have reordered messages after a handover."

      - alert: VergeBackfillMissed
        expr: increase(verge_late_routes_missed_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} learnt of subscriptions too late to backfill them."

      - alert: VergeReplicasIncomplete
        expr: |
          verge_mesh_copies_whole == 0
          or (verge_mesh_copies_behind > 1000 and deriv(verge_mesh_copies_behind[10m]) > 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The session replicas of {{ $labels.instance }} are incomplete."

      - alert: VergeLogsGivenUp
        expr: |
          increase(verge_handover_hurried_logs_total[10m]) > 0
          or increase(verge_mesh_border_logs_given_up_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} closed log segments without an absent node's messages."

      - alert: VergeRoutesUntold
        expr: verge_mesh_routes_untold > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Shared subscriptions at {{ $labels.instance }} miss messages from other nodes."

  - name: verge-rules
    rules:
      - alert: VergeRuleFailing
        expr: increase(verge_rule_results_total{result=~"failed|actions_failed"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Rule {{ $labels.rule }} at {{ $labels.instance }} counts {{ $labels.result }}."

      - alert: VergePayloadsInvalid
        expr: increase(verge_validation_refused_total[10m]) > 0
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} refused payloads that do not fit {{ $labels.validation }}."

      - alert: VergeOutboxFilling
        expr: verge_outbox_bytes > 512 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize1024 }}B wait at {{ $labels.instance }} for {{ $labels.destination }}."

      - alert: VergeDestinationFailing
        expr: increase(verge_outbox_failures_total[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps failing to reach {{ $labels.destination }}."

      # Also when no attempt fails, as for a sink that no verge-cloud defines.
      - alert: VergeOutboxStalled
        expr: verge_outbox_stalled_seconds > 600
        labels: {severity: warning}
        annotations:
          summary: "Rows at {{ $labels.instance }} have waited {{ $value | humanizeDuration }} for {{ $labels.destination }} without progress."

      - alert: VergeOutboxDropped
        expr: increase(verge_outbox_dropped_rows_total[10m]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} lost rows for {{ $labels.destination }} at the outbox's bound."

      - alert: VergeRowsRejected
        expr: increase(verge_outbox_rejected_rows_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.destination }} rejected rows of {{ $labels.instance }}; they are dead letters."

  - name: verge-cloud
    rules:
      - alert: VergeSinkDown
        expr: verge_sink_up == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write to the sink {{ $labels.sink }}."

      - alert: VergeSinkStalled
        expr: verge_sink_stalled_seconds > 600
        labels: {severity: warning}
        annotations:
          summary: "Rows have waited {{ $value | humanizeDuration }} for the sink {{ $labels.sink }} without progress."

      - alert: VergeSinkLagging
        expr: verge_sink_lag_rows > 100000 and deriv(verge_sink_lag_rows[10m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} rows wait for the sink {{ $labels.sink }}, and more arrive."

      - alert: VergeSinkRejectedRows
        expr: increase(verge_sink_rejected_rows_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The sink {{ $labels.sink }} rejected rows."

      - alert: VergeSourceFailing
        expr: increase(verge_source_results_total{result=~"rejected|failed"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The source {{ $labels.source }} counts {{ $labels.result }}."

      - alert: VergeLakeFailing
        expr: lake_failing == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Rows do not reach a table at {{ $labels.instance }}."

      - alert: VergeLakeLagging
        expr: uplink_lag_rows > 100000 and deriv(uplink_lag_rows[10m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} rows of {{ $labels.origin }} wait for the table {{ $labels.table }}, and more arrive."

      - alert: VergeLakeUpkeepFailing
        expr: increase(lake_upkeep_failures_total[30m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "Table upkeep fails at {{ $labels.instance }}."
