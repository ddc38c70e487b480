# Alert rules for Prometheus. docs/operate/operations.md explains them. They assume that a Prometheus scrapes one cluster.
groups:
  - name: hearth
    rules:
      - alert: HearthNoLeader
        expr: sum(hearth_raft_is_leader) != 1
        for: 10s
        labels: {severity: critical}
        annotations:
          summary: "The controllers have no leader. Functions still answer, and nothing can be changed."
          description: "Start the controllers that are down, and check the network between them."
      - alert: HearthWorkerLost
        expr: max(hearth_workers_in_session) < count(hearth_build_info{role="worker"})
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A running worker has no session with the leader."
          description: "Run `hearth nodes`, and read /readyz of the silent worker."
      - alert: HearthNodeDown
        expr: max_over_time(hearth_build_info[15m]) unless hearth_build_info
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.role }} at {{ $labels.instance }} has stopped answering."
          description: "Start the node again. The alert ends 15 minutes after a planned removal."
      - alert: HearthCertificateExpires
        expr: hearth_tls_certificate_seconds_left < 700000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires within 8 days."
          description: "The log of the node says why the certificate was not renewed."
      - alert: HearthWorkersEjected
        expr: hearth_gateway_workers_ejected > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Workers are too slow, and {{ $labels.instance }} sends them nothing."
          description: "Check the CPUs and the network of the workers."
      - alert: HearthDiskLow
        expr: hearth_disk_available_bytes < 2 * hearth_disk_reserve_bytes
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is almost full."
          description: "New data of accounts is rejected when nothing is available. Delete data, or enlarge the disk."
      - alert: HearthWorkerDiskStalls
        expr: hearth_worker_disk_stalls == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} takes more than a second to write."
          description: "Check the disk. Cold starts go to other workers meanwhile."
      - alert: HearthInvocationsWait
        expr: min_over_time(hearth_gateway_waiting[2m]) > 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "Invocations wait for sandboxes at {{ $labels.instance }}."
          description: "Add workers or memory."
      - alert: HearthSaturated
        expr: avg(avg_over_time(hearth_worker_saturation[2m])) >= 0.85
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The CPUs or the memory of the workers are {{ $value | humanizePercentage }} full."
          description: "Add workers. hearth top shows the busiest functions."
      - alert: HearthReservationsUnbacked
        expr: max(hearth_reservations_unbacked) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The reserved concurrency of {{ $value }} functions is not backed by memory."
          description: "`hearth doctor` names them. Add workers, or lower the reservations."
      - alert: HearthRequestsShed
        expr: rate(hearth_gateway_shed_total[5m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses requests because it is full."
          description: "Add gateways, or raise max_requests and max_body_memory."
      - alert: HearthServerErrors
        expr: sum(rate(hearth_gateway_requests_total{status=~"5.."}[5m])) / sum(rate(hearth_gateway_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "More than 5 % of the requests end with a server error."
          description: "The dashboard shows the operations. The logs of the gateways have the reasons."
      - alert: HearthEventsLate
        expr: max(hearth_events_oldest_seconds) > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "An event invocation has waited for more than 15 minutes."
          description: "Run hearth events list."
      - alert: HearthMessageLogFull
        expr: max(hearth_messages_used_percent) > 70
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A queue or a function has used {{ $value }} % of its share of the message log. At 100 % it rejects messages."
          description: "Start its consumers or purge it. Or give the controllers more disk space, and raise [messages] bytes if it is set."
      - alert: HearthDestinationFails
        expr: rate(hearth_gateway_destination_failures_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Results do not reach a destination or a dead-letter queue."
          description: "The log of {{ $labels.instance }} names the destination."
      - alert: HearthSourceFails
        expr: rate(hearth_gateway_source_failures_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "An event source cannot be read."
          description: "The log of {{ $labels.instance }} names the source."
      - alert: HearthDatabaseCopyMissing
        expr: max(hearth_database_copies) < max(hearth_database_copies_expected)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The database has only {{ $value }} working copies. Losing another one can stop S3, DynamoDB and Kinesis."
          description: "Run `hearth doctor`, and see docs/operate/database.md."
      - alert: HearthBackupOverdue
        expr: >-
          time() - max(hearth_backup_last_success_timestamp_seconds)
          > 1.5 * (max(hearth_backup_interval_seconds) > 0)
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "The newest verified backup is too old, or there is none."
          description: "The controllers' logs say why scheduled backups fail."
      - alert: HearthUploadsFailing
        expr: hearth_worker_upload_failing > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot upload logs, metrics or usage. They would be lost with it."
          description: "Its log says why: the blob store is unreachable, or an account has used up its [segments] space."
      - alert: HearthLogsDropped
        expr: rate(hearth_worker_log_events_dropped_total[5m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} drops the output of functions."
          description: "The disk is full or too slow."
      - alert: HearthMetadataFull
        expr: max(hearth_raft_state_used_percent) > 40
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A pool of the metadata is over 40 % full. One service of one account is refused at 50 %."
          description: "Delete resources that are not needed, or raise [raft] state_bytes."
