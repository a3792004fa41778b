# Prometheus alert rules for brokers that are scraped under the job name "ottla". See docs/operations/monitoring.md.
groups:
  - name: ottla
    rules:
      - alert: OttlaDown
        expr: up{job="ottla"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}."
      # On a full disk Prometheus stores nothing, not even `up`. This fires before the other alerts resolve for lack of samples.
      # The range covers the default interval of a minute and a slow scrape, whose sample is stored late.
      - alert: OttlaSamplesMissing
        expr: absent_over_time(up{job="ottla"}[90s])
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus has no samples of the job ottla, so no other alert can fire; check its disk and its log."
      - alert: OttlaNotReady
        expr: ottla_ready == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot serve clients; /readyz has the cause."
      - alert: OttlaFlapping
        expr: changes(ottla_ready[15m]) > 6 or changes(up{job="ottla"}[15m]) > 6
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} keeps failing and recovering; see its log."
      # A broker is back within a second, so most restarts fall between two scrapes and never show in `up`.
      - alert: OttlaRestarting
        expr: changes(process_start_time_seconds{job="ottla"}[1h]) > 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in the last hour; see its log."
      - alert: OttlaPartitionsOffline
        expr: ottla_offline_partitions > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot read or write {{ $value }} partitions; see its log."
      - alert: OttlaProblemPersists
        expr: sum by (instance, kind) (ottla_problems) > 0
        for: 4m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} problems of kind {{ $labels.kind }}; see its log."
      # No `for`: a hang has already lasted past its limit, and one that comes and goes would never reach it.
      - alert: OttlaOperationHung
        expr: max by (instance) (max_over_time(ottla_problems{kind="hang"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A disk or another operation of {{ $labels.instance }} has hung in the last 15 minutes; see its log."
      - alert: OttlaStorageErrors
        expr: sum by (instance) (rate(ottla_request_errors_total{error="KAFKA_STORAGE_ERROR"}[5m])) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Requests on {{ $labels.instance }} fail with storage errors, or producers wait for space; see its log."
      - alert: OttlaDiskAlmostFull
        expr: ottla_disk_free_bytes / ottla_disk_size_bytes < 0.15
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.directory }} has {{ $value | humanizePercentage }} free space."
      # A topic's counter first appears with a deletion, which `increase` cannot see. The second half covers that.
      - alert: OttlaSizeCapDeleting
        expr: >-
          increase(ottla_log_cap_deleted_bytes_total[1h]) > 0
          or (ottla_log_cap_deleted_bytes_total unless last_over_time(ottla_log_cap_deleted_bytes_total[15m] offset 1h))
        labels: {severity: warning}
        annotations:
          summary: "The size cap has deleted records of {{ $labels.topic }} before their retention ended; raise it, or shorten a retention."
      - alert: OttlaConsumerBehind
        expr: max by (consumergroup, topic) (ottla_consumergroup_lag_seconds) > 600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumergroup }} is {{ $value | humanizeDuration }} behind on {{ $labels.topic }}."
      - alert: OttlaConsumerLagGrowing
        expr: deriv(kafka_consumergroup_lag_sum[15m]) > 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The lag of {{ $labels.consumergroup }} on {{ $labels.topic }} keeps growing."
      # The counter first appears with a discarded record, which `increase` cannot see. The second line covers that, and the
      # third a counter that is back at its old value after a restart.
      - alert: OttlaJobsDiscarded
        expr: >-
          increase(ottla_share_group_discarded_records_total[1h]) > 0
          or (ottla_share_group_discarded_records_total > 0 unless last_over_time(ottla_share_group_discarded_records_total[15m] offset 1h))
          or (ottla_share_group_discarded_records_total > 0 and on (job, instance) time() - process_start_time_seconds < 4500)
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumergroup }} has given up records of {{ $labels.topic }}. If its workers use Ottla's client, replay their dead letters; otherwise see the log of {{ $labels.instance }}."
      # The lag falls at the moment of such a loss. The three lines are those of OttlaJobsDiscarded.
      - alert: OttlaRecordsMissed
        expr: >-
          increase(ottla_consumergroup_missed_records_total[1h]) > 0
          or (ottla_consumergroup_missed_records_total > 0 unless last_over_time(ottla_consumergroup_missed_records_total[15m] offset 1h))
          or (ottla_consumergroup_missed_records_total > 0 and on (job, instance) time() - process_start_time_seconds < 4500)
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumergroup }} has missed records of {{ $labels.topic }} because of {{ $labels.cause }}; see the log of {{ $labels.instance }}."
      - alert: OttlaRequestsFailing
        expr: sum by (instance, api) (rate(ottla_request_errors_total{api=~"Produce|Fetch|OffsetCommit"}[5m])) / sum by (instance, api) (rate(ottla_requests_total[5m])) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of {{ $labels.api }} requests fail on {{ $labels.instance }}."
      - alert: OttlaProduceSlow
        expr: histogram_quantile(0.99, rate(ottla_request_duration_seconds_bucket{api="Produce"}[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 produce latency of {{ $labels.instance }} is {{ $value | humanizeDuration }}."
      - alert: OttlaEventLoopOverloaded
        expr: histogram_quantile(0.9, rate(ottla_event_loop_lag_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The event loop of {{ $labels.instance }} runs {{ $value | humanizeDuration }} late."
      - alert: OttlaTransactionStuck
        expr: ottla_oldest_transaction_age_seconds > 1200
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "An old transaction blocks read_committed consumers; run ottla transactions list."
      - alert: OttlaTransactionHanging
        expr: ottla_hanging_transactions > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Hanging transactions block {{ $value }} partitions; run ottla transactions find-hanging."
      - alert: OttlaBackupFailed
        expr: ottla_backup_failure_timestamp_seconds - ottla_last_backup_timestamp_seconds > 0
        labels: {severity: warning}
        annotations:
          summary: "The last backup job of {{ $labels.instance }} has failed; see journalctl -u ottla-backup."
      # 26 hours, for nightly backups. The second factor keeps it silent until the first one.
      - alert: OttlaBackupOverdue
        expr: (time() - ottla_last_backup_timestamp_seconds) * (ottla_last_backup_timestamp_seconds > bool 0) > 93600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The last backup is {{ $value | humanizeDuration }} old; check the job that runs ottla backup create."
      - alert: OttlaMirrorBehind
        expr: max by (topic) (ottla_mirror_lag_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The mirror {{ $labels.topic }} is {{ $value | humanizeDuration }} behind; check its copier and source."
      - alert: OttlaMirrorStopped
        expr: sum by (topic) (ottla_mirror_stopped_partitions) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.topic }} are no longer copied; run ottla mirror status."
      - alert: OttlaMirrorMetadataFailing
        expr: max(ottla_mirror_metadata_failing) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Group offsets, settings, ACLs or quotas are not being mirrored; run ottla mirror status."
      - alert: OttlaAuthenticationFailures
        expr: rate(ottla_authentication_failures_total[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Clients keep failing {{ $labels.layer }} authentication on {{ $labels.listener }}."
      - alert: OttlaCertificateExpiring
        expr: (ottla_certificate_expiry_timestamp_seconds - time()) / 86400 < 14
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.listener }} expires in {{ $value | humanize }} days."
