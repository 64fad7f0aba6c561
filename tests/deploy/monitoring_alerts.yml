# Unit tests of the alert rules, for `promtool test rules`.

rule_files:
  - ../../deploy/monitoring/alerts.yml

evaluation_interval: 1m

tests:
  - name: a healthy mesh fires nothing
    interval: 1m
    input_series:
      - {series: 'up{instance="a", job="verge"}', values: 1x40}
      - {series: 'verge_alarms{instance="a", alarm="config"}', values: 0x40}
      - {series: 'verge_alarms{instance="a", alarm="settings"}', values: 0x40}
      - {series: 'verge_alarms{instance="a", alarm="certificate"}', values: 0x40}
      - {series: 'verge_alarms{instance="a", alarm="storage"}', values: 0x40}
      - {series: 'verge_alarms{instance="a", alarm="queue"}', values: 0x40}
      - {series: 'verge_alarms{instance="a", alarm="decommission"}', values: 0x40}
      - {series: 'verge_alarms{instance="a", alarm="twin"}', values: 0x40}
      - {series: 'verge_custody_held{instance="a", part="unrouted_messages"}', values: 0x26 50x3 0x9}
      - {series: 'verge_custody_given_up_total{instance="a", part="outbox_rows"}', values: 3x40}
      - {series: 'verge_mesh_grant_violations_total{instance="a", kind="role"}', values: 3x40}
      - {series: 'verge_storage_size_bytes{instance="a"}', values: 1000x40}
      - {series: 'verge_storage_writable{instance="a"}', values: 1x40}
      - {series: 'verge_storage_free_bytes{instance="a"}', values: 200x40}
      - {series: 'verge_storage_reserve_bytes{instance="a"}', values: 100x40}
      - {series: 'verge_storage_readable{instance="a"}', values: 1x40}
      - {series: 'verge_storage_left_out_total{instance="a"}', values: 3x40}
      - {series: 'verge_memory_used_bytes{instance="a"}', values: 100x40}
      - {series: 'verge_memory_full_bytes{instance="a"}', values: 100x40}
      - {series: 'verge_connections_closed_total{instance="a", reason="listener_full"}', values: 3x40}
      - {series: 'verge_ledger_dropped_debts_total{instance="a", reason="queue_full", class="bulk"}', values: 3x40}
      - {series: 'verge_ledger_imbalance_debts{instance="a"}', values: 0x40}
      - {series: 'verge_retained_superseded_messages_total{instance="a"}', values: 0x40}
      - {series: 'verge_certificate_expiry_timestamp_seconds{instance="a", setting="tls.cert"}', values: 1300000x40}
      - {series: 'verge_revocation_stale_issuers{instance="a"}', values: 0x40}
      - {series: 'verge_authentication_results_total{instance="a", result="failed"}', values: 0x40}
      - {series: 'verge_authorization_source_failures_total{instance="a"}', values: 0x40}
      - {series: 'verge_authentication_results_total{instance="a", result="deny"}', values: 0+30x40}
      - {series: 'verge_authorization_denied_total{instance="a", action="publish"}', values: 0+30x40}
      - {series: 'verge_mesh_member_up{instance="a", peer="rsu-2"}', values: 1x40}
      - {series: 'verge_custody_oldest_seconds{instance="a", peer="rsu-2"}', values: 60x40}
      - {series: 'verge_messages_dropped_qos0_total{instance="a", reason="link_full"}', values: 0x40}
      - {series: 'verge_mesh_clock_offset_seconds{instance="a", peer="rsu-2"}', values: -2x40}
      - {series: 'verge_handover_unreachable_sessions_total{instance="a"}', values: 0x40}
      - {series: 'verge_handover_order_given_up_total{instance="a"}', values: 0x40}
      - {series: 'verge_late_routes_missed_total{instance="a"}', values: 0x40}
      - {series: 'verge_mesh_copies_whole{instance="a"}', values: 1x40}
      - {series: 'verge_mesh_copies_behind{instance="a"}', values: 9000-100x40}
      - {series: 'verge_handover_hurried_logs_total{instance="a"}', values: 0x40}
      - {series: 'verge_mesh_border_logs_given_up_total{instance="a"}', values: 0x40}
      - {series: 'verge_mesh_routes_untold{instance="a"}', values: 0x40}
      - {series: 'verge_rule_results_total{instance="a", result="actions_failed"}', values: 0x40}
      - {series: 'verge_validation_refused_total{instance="a"}', values: 0x40}
      - {series: 'verge_outbox_bytes{instance="a"}', values: 500000000x40}
      - {series: 'verge_outbox_failures_total{instance="a"}', values: 0x25 1x14}
      - {series: 'verge_outbox_dropped_rows_total{instance="a"}', values: 0x40}
      - {series: 'verge_outbox_rejected_rows_total{instance="a"}', values: 0x40}
      - {series: 'verge_outbox_stalled_seconds{instance="a"}', values: 600x40}
      - {series: 'verge_sink_up{instance="a"}', values: 1x40}
      - {series: 'verge_sink_stalled_seconds{instance="a"}', values: 600x40}
      - {series: 'verge_sink_lag_rows{instance="a"}', values: 900000-1000x40}
      - {series: 'verge_sink_rejected_rows_total{instance="a"}', values: 0x40}
      - {series: 'verge_source_results_total{instance="a", result="rejected"}', values: 0x40}
      - {series: 'lake_failing{instance="a"}', values: 0x40}
      - {series: 'uplink_lag_rows{instance="a"}', values: 900000-1000x40}
      - {series: 'lake_upkeep_failures_total{instance="a"}', values: 0x40}
      # These rise in normal operation.
      - {series: 'verge_custody_held{instance="a", part="session_messages"}', values: 0+1x40}
      - {series: 'up{instance="a", job="another"}', values: 0x40}
      - {series: 'verge_connections_closed_total{instance="a", reason="keep_alive_timeout"}', values: 0+1x40}
      - {series: 'verge_ledger_dropped_debts_total{instance="a", reason="session_ended"}', values: 0+1x40}
      - {series: 'verge_authorization_denied_total{instance="a", action="receive"}', values: 0+900x40}
      - {series: 'verge_messages_dropped_qos0_total{instance="a", reason="away"}', values: 0+1x40}
      - {series: 'verge_rule_results_total{instance="a", result="no_result"}', values: 0+1x40}
      - {series: 'verge_source_results_total{instance="a", result="published"}', values: 0+1x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []

  - name: every cause fires its alert
    interval: 1m
    input_series:
      - {series: 'up{instance="a", job="verge"}', values: 0x40}
      - {series: 'up{instance="b", job="verge"}', values: 1x5 stale}
      - {series: 'verge_alarms{instance="a", alarm="config"}', values: 1x40}
      - {series: 'verge_alarms{instance="a", alarm="settings"}', values: 1x40}
      - {series: 'verge_alarms{instance="a", alarm="certificate"}', values: 1x40}
      - {series: 'verge_alarms{instance="c", alarm="storage"}', values: 1x40}
      - {series: 'verge_alarms{instance="a", alarm="queue"}', values: 1x40}
      - {series: 'verge_alarms{instance="a", alarm="decommission"}', values: 1x40}
      - {series: 'verge_alarms{instance="b", alarm="decommission"}', values: 1x40}
      - {series: 'verge_alarms{instance="a", alarm="twin"}', values: 1x40}
      - {series: 'verge_alarms{instance="b", alarm="twin"}', values: 1x40}
      - {series: 'verge_custody_held{instance="a", part="unrouted_messages"}', values: 50x40}
      - {series: 'verge_custody_given_up_total{instance="a", part="outbox_rows"}', values: 0x25 7x14}
      - {series: 'verge_custody_given_up_total{instance="b", part="outbox_rows"}', values: 0x25 7x14}
      - {series: 'verge_mesh_grant_violations_total{instance="a", kind="role"}', values: 0+1x40}
      - {series: 'verge_storage_writable{instance="a"}', values: 0x40}
      - {series: 'verge_storage_free_bytes{instance="a"}', values: 199x40}
      - {series: 'verge_storage_reserve_bytes{instance="a"}', values: 100x40}
      - {series: 'verge_storage_readable{instance="a"}', values: 0x40}
      - {series: 'verge_storage_left_out_total{instance="b"}', values: 0+1x40}
      - {series: 'verge_memory_used_bytes{instance="a"}', values: 101x40}
      - {series: 'verge_memory_full_bytes{instance="a"}', values: 100x40}
      - {series: 'verge_connections_closed_total{instance="a", reason="listener_full"}', values: 0+1x40}
      - {series: 'verge_ledger_dropped_debts_total{instance="a", reason="queue_full", class="bulk"}', values: 0+1x40}
      - {series: 'verge_ledger_imbalance_debts{instance="a"}', values: -1x40}
      - {series: 'verge_retained_superseded_messages_total{instance="a"}', values: 0+1x40}
      - {series: 'verge_certificate_expiry_timestamp_seconds{instance="a", setting="tls.cert"}', values: 1200000x40}
      - {series: 'verge_revocation_stale_issuers{instance="a"}', values: 1x40}
      - {series: 'verge_authentication_results_total{instance="a", result="failed"}', values: 0+1x40}
      - {series: 'verge_authorization_source_failures_total{instance="b"}', values: 0+1x40}
      - {series: 'verge_authentication_results_total{instance="a", result="deny"}', values: 0+90x40}
      - {series: 'verge_authorization_denied_total{instance="b", action="publish"}', values: 0+90x40}
      - {series: 'verge_mesh_member_up{instance="a", peer="rsu-2"}', values: 0x40}
      - {series: 'verge_custody_oldest_seconds{instance="a", peer="rsu-2"}', values: 61x40}
      - {series: 'verge_messages_dropped_qos0_total{instance="a", reason="link_full"}', values: 0+1x40}
      - {series: 'verge_mesh_clock_offset_seconds{instance="a", peer="rsu-2"}', values: -3x40}
      - {series: 'verge_handover_unreachable_sessions_total{instance="a"}', values: 0+1x40}
      - {series: 'verge_handover_order_given_up_total{instance="a"}', values: 0+1x40}
      - {series: 'verge_late_routes_missed_total{instance="a"}', values: 0+1x40}
      - {series: 'verge_mesh_copies_whole{instance="a"}', values: 0x40}
      - {series: 'verge_mesh_copies_behind{instance="b"}', values: 2000+100x40}
      - {series: 'verge_handover_hurried_logs_total{instance="a"}', values: 0+1x40}
      - {series: 'verge_mesh_border_logs_given_up_total{instance="b"}', values: 0+1x40}
      - {series: 'verge_mesh_routes_untold{instance="a"}', values: 1x40}
      - {series: 'verge_rule_results_total{instance="a", result="actions_failed"}', values: 0+1x40}
      - {series: 'verge_validation_refused_total{instance="a"}', values: 0+1x40}
      - {series: 'verge_outbox_bytes{instance="a"}', values: 600000000x40}
      - {series: 'verge_outbox_failures_total{instance="a"}', values: 0+1x40}
      - {series: 'verge_outbox_dropped_rows_total{instance="a"}', values: 0+1x40}
      - {series: 'verge_outbox_rejected_rows_total{instance="a"}', values: 0+1x40}
      - {series: 'verge_outbox_stalled_seconds{instance="a"}', values: 601x40}
      - {series: 'verge_sink_up{instance="a"}', values: 0x40}
      - {series: 'verge_sink_stalled_seconds{instance="a"}', values: 601x40}
      - {series: 'verge_sink_lag_rows{instance="a"}', values: 200000+1000x40}
      - {series: 'verge_sink_rejected_rows_total{instance="a"}', values: 0+1x40}
      - {series: 'verge_source_results_total{instance="a", result="rejected"}', values: 0+1x40}
      - {series: 'lake_failing{instance="a"}', values: 1x40}
      - {series: 'uplink_lag_rows{instance="a"}', values: 200000+1000x40}
      - {series: 'lake_upkeep_failures_total{instance="a"}', values: 0+1x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="VergeDown"}', value: 1}
          - {labels: '{alertname="VergeVanished"}', value: 1}
          - {labels: '{alertname="VergeConfigFailed"}', value: 1}
          - {labels: '{alertname="VergeSettingsRefused"}', value: 1}
          - {labels: '{alertname="VergeCertificateAlarm"}', value: 1}
          - {labels: '{alertname="VergeStorageAlarm"}', value: 1}
          - {labels: '{alertname="VergeQueueFilling"}', value: 1}
          - {labels: '{alertname="VergeDecommissionNear"}', value: 1}
          - {labels: '{alertname="VergeTwinNodes"}', value: 1}
          - {labels: '{alertname="VergeMessagesUnrouted"}', value: 1}
          - {labels: '{alertname="VergeCustodyGivenUp"}', value: 1}
          - {labels: '{alertname="VergeGrantViolated"}', value: 1}
          - {labels: '{alertname="VergeStorageNotWritable"}', value: 1}
          - {labels: '{alertname="VergeDiskFilling"}', value: 1}
          - {labels: '{alertname="VergeStorageDamaged"}', value: 2}
          - {labels: '{alertname="VergeMemoryFull"}', value: 1}
          - {labels: '{alertname="VergeClientsRefused"}', value: 1}
          - {labels: '{alertname="VergeMessagesDropped"}', value: 1}
          - {labels: '{alertname="VergeLedgerImbalance"}', value: 1}
          - {labels: '{alertname="VergeRetainedSuperseded"}', value: 1}
          - {labels: '{alertname="VergeCertificateExpiring"}', value: 1}
          - {labels: '{alertname="VergeRevocationListStale"}', value: 1}
          - {labels: '{alertname="VergeAuthBackendFailing"}', value: 2}
          - {labels: '{alertname="VergeDenialsHigh"}', value: 2}
          - {labels: '{alertname="VergeMemberDown"}', value: 1}
          - {labels: '{alertname="VergeMessagesWaitForPeer"}', value: 1}
          - {labels: '{alertname="VergeLinkSaturated"}', value: 1}
          - {labels: '{alertname="VergeClockOffset"}', value: 1}
          - {labels: '{alertname="VergeHandoverUnreachable"}', value: 1}
          - {labels: '{alertname="VergeOrderGivenUp"}', value: 1}
          - {labels: '{alertname="VergeBackfillMissed"}', value: 1}
          - {labels: '{alertname="VergeReplicasIncomplete"}', value: 2}
          - {labels: '{alertname="VergeLogsGivenUp"}', value: 2}
          - {labels: '{alertname="VergeRoutesUntold"}', value: 1}
          - {labels: '{alertname="VergeRuleFailing"}', value: 1}
          - {labels: '{alertname="VergePayloadsInvalid"}', value: 1}
          - {labels: '{alertname="VergeOutboxFilling"}', value: 1}
          - {labels: '{alertname="VergeDestinationFailing"}', value: 1}
          - {labels: '{alertname="VergeOutboxDropped"}', value: 1}
          - {labels: '{alertname="VergeRowsRejected"}', value: 1}
          - {labels: '{alertname="VergeOutboxStalled"}', value: 1}
          - {labels: '{alertname="VergeSinkDown"}', value: 1}
          - {labels: '{alertname="VergeSinkStalled"}', value: 1}
          - {labels: '{alertname="VergeSinkLagging"}', value: 1}
          - {labels: '{alertname="VergeSinkRejectedRows"}', value: 1}
          - {labels: '{alertname="VergeSourceFailing"}', value: 1}
          - {labels: '{alertname="VergeLakeFailing"}', value: 1}
          - {labels: '{alertname="VergeLakeLagging"}', value: 1}
          - {labels: '{alertname="VergeLakeUpkeepFailing"}', value: 1}

  - name: a member that is down fires once, and a restart does not
    interval: 1m
    input_series:
      - {series: 'verge_mesh_member_up{instance="a", peer="rsu-2"}', values: 1 0x20}
      - {series: 'verge_mesh_member_up{instance="b", peer="rsu-2"}', values: 1 0x20}
      - {series: 'verge_mesh_member_up{instance="a", peer="rsu-3"}', values: 1x7 0 0 0 1x10}
    alert_rule_test:
      - alertname: VergeMemberDown
        eval_time: 10m
        exp_alerts:
          - exp_labels: {peer: rsu-2, severity: warning}
            exp_annotations: {summary: rsu-2 is down for 2 of its peers.}

  - name: the first refused connection fires for ten minutes, and an old count of a new target does not
    interval: 1m
    input_series:
      - {series: 'verge_mesh_members{instance="a"}', values: 1x40}
      - {series: 'verge_connections_closed_total{instance="a", reason="open_files_full"}', values: _x15 4x25}
      - {series: 'verge_mesh_members{instance="new"}', values: _x15 1x25}
      - {series: 'verge_connections_closed_total{instance="new", reason="open_files_full"}', values: _x15 4x25}
    alert_rule_test:
      - alertname: VergeClientsRefused
        eval_time: 16m
        exp_alerts:
          - exp_labels: {instance: a, reason: open_files_full, severity: warning}
            exp_annotations: {summary: "a refuses connections: open_files_full."}
      - alertname: VergeClientsRefused
        eval_time: 26m
        exp_alerts: []

  - name: no target at all fires
    interval: 1m
    input_series:
      - {series: 'up{instance="a", job="another"}', values: 1x40}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="VergeAbsent"}', value: 1}

  - name: a pod that stays away fires, and one that was replaced does not
    interval: 1m
    input_series:
      - {series: 'up{instance="gone", job="verge"}', values: 1x5 stale}
      - {series: 'up{instance="back", job="verge", host="a"}', values: 1x5 stale}
      - {series: 'up{instance="back", job="verge", host="b"}', values: _x9 1x30}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="VergeVanished", alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{instance="gone"}', value: 1}

  - name: a unit is down only if its issuer is up
    interval: 1m
    input_series:
      - {series: 'up{instance="a", job="verge"}', values: 0x40}
      - {series: 'up{instance="b", job="verge"}', values: 1x40}
      - {series: 'up{instance="rsu-1", job="verge-units", via="a"}', values: 0x40}
      - {series: 'up{instance="rsu-2", job="verge-units", via="b"}', values: 0x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="VergeDown", alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{instance="a"}', value: 1}
          - {labels: '{instance="rsu-2"}', value: 1}

  - name: a disk warns by its share and by its trend, also without a reserve
    interval: 1m
    input_series:
      - {series: 'verge_storage_size_bytes{instance="low"}', values: 100000x40}
      - {series: 'verge_storage_free_bytes{instance="low"}', values: 14000x40}
      - {series: 'verge_storage_size_bytes{instance="fast"}', values: 100000x40}
      - {series: 'verge_storage_free_bytes{instance="fast"}', values: 39000-50x40}
      - {series: 'verge_storage_size_bytes{instance="slow"}', values: 100000x40}
      - {series: 'verge_storage_free_bytes{instance="slow"}', values: 39000-5x40}
      - {series: 'verge_storage_size_bytes{instance="roomy"}', values: 100000x40}
      - {series: 'verge_storage_free_bytes{instance="roomy"}', values: 90000-100x40}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="VergeDiskFilling", alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{instance="low"}', value: 1}
          - {labels: '{instance="fast"}', value: 1}

  - name: the storage alarm fires only for causes without an alert of their own
    interval: 1m
    input_series:
      - {series: 'verge_alarms{instance="damaged", alarm="storage"}', values: 1x10}
      - {series: 'verge_storage_writable{instance="damaged"}', values: 1x10}
      - {series: 'verge_storage_readable{instance="damaged"}', values: 1x10}
      - {series: 'verge_alarms{instance="full", alarm="storage"}', values: 1x10}
      - {series: 'verge_storage_writable{instance="full"}', values: 0x10}
      - {series: 'verge_storage_readable{instance="full"}', values: 1x10}
      - {series: 'verge_alarms{instance="unread", alarm="storage"}', values: 1x10}
      - {series: 'verge_storage_writable{instance="unread"}', values: 1x10}
      - {series: 'verge_storage_readable{instance="unread"}', values: 0x10}
    alert_rule_test:
      - alertname: VergeStorageAlarm
        eval_time: 10m
        exp_alerts:
          - exp_labels: {instance: damaged, alarm: storage, severity: warning}
            exp_annotations: {summary: damaged reports a problem with its storage.}
