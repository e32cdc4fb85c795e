# Alerts for Prometheus. One job is one cluster. docs/operate/troubleshooting.md has the remedy for each alert.
groups:
  - name: ottla
    rules:
      - alert: OttlaBrokerDown
        expr: up == 0 and on (job, instance) last_over_time(ottla_build_info[1d])
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} is down or unreachable"
          runbook: "Restart the broker. The last lines of its log show why it stopped. `ottla cluster health` shows what is unavailable in the meantime."
      - alert: OttlaBrokerNotReady
        expr: ottla_ready == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is running but not ready to serve clients"
          runbook: "`GET /ready` on the broker shows what it is waiting for: other voters, or log recovery."
      - alert: OttlaScrapeIncomplete
        expr: ottla_scrape_incomplete == 1 and on (job, instance) ottla_ready == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is scraped without a login, so its topic and group metrics are missing"
          runbook: "Give Prometheus a user with DESCRIBE on the cluster (`basic_auth`). Until then alerts about topics and groups cannot fire."
      - alert: OttlaNoController
        expr: sum by (job) (kafka_controller_kafkacontroller_activecontrollercount) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The cluster has no active controller"
          runbook: "Start a majority of the voters, and check that they can reach each other on the controller listener."
      - alert: OttlaPartitionsOffline
        expr: max by (job) (kafka_controller_kafkacontroller_offlinepartitionscount) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions are offline: they have no leader"
          runbook: "`ottla cluster health` lists the partitions. Start a broker that was in their last ISR."
      - alert: OttlaBelowMinInSync
        expr: sum by (job) (kafka_server_replicamanager_underminisrpartitioncount) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} partitions are below min.insync.replicas and reject writes with acks=all"
          runbook: "`ottla topic describe NAME` shows which replicas are out of sync. Bring those brokers back, and do not stop any other broker."
      - alert: OttlaUnderReplicated
        expr: sum by (job) (kafka_server_replicamanager_underreplicatedpartitions) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} partitions are under-replicated"
          runbook: "The replication dashboard shows the lagging follower. Check its disk and its network."
      - alert: OttlaConsumerLagGrowing
        expr: >-
          max by (job, group, topic) (ottla_consumer_lag_seconds) > 300
          and sum by (job, group, topic) (delta(commitlog_consumer_lag[10m])) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The lag of group {{ $labels.group }} on {{ $labels.topic }} is growing"
          runbook: "`ottla group lag NAME` shows which member is stuck. Restart that member or add members. If the group is no longer used, delete it."
      - alert: OttlaDiskFillsUp
        expr: >-
          predict_linear(ottla_log_directory_free_bytes[1h], 6 * 3600) < 0
          and ottla_log_directory_free_bytes / ottla_log_directory_total_bytes < 0.4
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.log_dir }} of {{ $labels.instance }} will be full within six hours"
          runbook: "Lower `retention.ms` or `retention.bytes` of the largest topics (see the cluster dashboard), or add disk space."
      - alert: OttlaDirectoryUnusable
        expr: ottla_log_directory_state{state!~"online|low"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.log_dir }} of {{ $labels.instance }} is {{ $labels.state }}"
          runbook: "`GET /health` on the broker shows the cause. A full directory recovers when space is freed. A failed one needs a working disk and a restart."
      - alert: OttlaDataDamaged
        expr: >-
          ottla_scrub_damaged_places > 0
          or on (instance) ottla_health_problems{problem="segments_damaged"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has damaged segments"
          runbook: "`GET /health` on the broker lists the damaged segments. Stop that broker and run `ottla storage repair`."
      - alert: OttlaArchiveBehind
        expr: >-
          max by (job) (ottla_archive_backup_age_seconds > 3 * ottla_archive_interval_seconds + 300)
          or sum by (job) (increase(ottla_archive_overruns_total[1h])) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Backups are overdue, or records were removed before they were archived"
          runbook: "The brokers' logs show the cause. Fix the archive's store, or add disk space: retention waits for the archive until a disk runs low. Then run `ottla backup verify`."
      - alert: OttlaNodeCutOff
        expr: ottla_health_problems{problem=~"no_controller|no_lease"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no contact with an active controller"
          runbook: "The node's metadata may be stale. Start a majority of the voters, and check that this node can reach their controller listeners."
      - alert: OttlaMetadataStalled
        expr: ottla_health_problems{problem="metadata_stalled"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot write its metadata log"
          runbook: "Free space on the disk that holds the node's metadata log, or repair that disk."
      - alert: OttlaControllerDiskFailing
        expr: max by (job) (ottla_health_problems{problem="controller_disk_failing"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} controllers have a full, read-only or stalled disk"
          runbook: "`ottla cluster health` names the controllers. Free space on their disks, or repair them."
      - alert: OttlaNodeMissing
        expr: max by (job, problem) (ottla_health_problems{problem=~"brokers_fenced|voters_behind"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} nodes are missing: {{ $labels.problem }}"
          runbook: "`ottla cluster health` lists the missing nodes. Start them, and do not stop any other node."
      - alert: OttlaReplicasOffline
        expr: ottla_health_problems{problem="replicas_offline"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} offline replicas"
          runbook: "The broker's log shows the disk error. Repair the disk, then restart the broker."
      - alert: OttlaDiskLow
        expr: ottla_health_problems{problem="log_dir_low"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is low on disk space"
          runbook: "`GET /health` on the broker names the directory. Add space, delete topics, or lower `retention.ms` or `retention.bytes`."
      - alert: OttlaRecordsAtRisk
        expr: ottla_health_problems{problem=~"records_quarantined|possible_data_loss"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} reports {{ $labels.problem }}"
          runbook: "`ottla cluster health` names a folder on that broker. Restore the records if they are needed, then move or remove the folder."
      - alert: OttlaReassignmentStuck
        expr: max by (job, problem) (ottla_health_problems{problem="reassignment_waiting"}) > 0
        for: 6h
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} reassignments are waiting for replicas"
          runbook: "`ottla cluster health` lists the brokers that the reassignments are waiting for. Start those brokers, or cancel the reassignment."
      - alert: OttlaMovesStalled
        expr: max by (job, problem) (ottla_health_problems{problem=~"balancer_stalled|moves_stalled|moves_starved"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "A decommission or a move makes no progress: {{ $labels.problem }}"
          runbook: "`ottla cluster moves` shows the cause. Repair the network between the brokers, add brokers or disk space, or raise the throttle."
      - alert: OttlaSchemasDeleted
        expr: max by (job) (ottla_health_problems{problem="schemas_deleted"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "The topic of the schema registry was deleted"
          runbook: "Run `ottla topic undelete _schemas`. Until then no schema can be read or registered."
      - alert: OttlaDeadLettersBlocked
        expr: ottla_health_problems{problem="dead_letters_blocked"} > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot write the dead letters of {{ $value }} share partitions"
          runbook: "`ottla cluster health` names the group, its dead-letter topic and the cause. Create or repair that topic, and the waiting records are written."
      - alert: OttlaArchiveFailing
        expr: max by (job) (ottla_health_problems{problem=~"archive_failing|archive_overdue|archive_damaged|archive_incomplete"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Backups fail or are overdue"
          runbook: "`ottla cluster health` shows the cause. Until it is removed, the last backup gets old, and retention and compaction wait for the archive."
      - alert: OttlaLinkFailing
        expr: max by (job) (ottla_health_problems{problem=~"link_failing|link_overdue"}) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "A link fails, has stopped or does not catch up"
          runbook: "`ottla cluster health` names the link and the cause. Remove the cause before the source's retention removes uncopied records."
      - alert: OttlaCopyUnfilled
        expr: max by (job, problem) (ottla_health_problems{problem=~"copies_unfilled|restore_unfinished"}) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "A read-only copy has no link, or its restore has not finished: {{ $labels.problem }}"
          runbook: "`ottla cluster health` names the topics. Create the link again, or repeat the restore if it is no longer running."
      - alert: OttlaCopyMissedRecords
        expr: max by (job, problem) (ottla_health_problems{problem=~"(archive|link|tables|tier)_missed_records"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "A copy lacks records for good: {{ $labels.problem }}"
          runbook: "`ottla cluster health` names the partitions and offsets. Remove the cause, then run `ottla cluster acknowledge-losses`."
      - alert: OttlaStoreDisputed
        expr: max by (job) (ottla_health_problems{problem=~"store_not_owned|store_conflict|awaits_restore"}) > 0
        labels: { severity: critical }
        annotations:
          summary: "Another cluster owns the archive or the tables, or writes to them too"
          runbook: "`ottla cluster health` names the store. Stop the cluster that is a copy, and run `ottla backup take-over` on the one that stays."
      - alert: OttlaStoreDeletionsWait
        expr: max by (job) (ottla_health_problems{problem="store_deletions_wait"}) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "The cluster has moved, and deletes nothing from its store for four days"
          runbook: "If it has only moved, run `ottla backup take-over`. If it is a copy of a cluster that will return, stop it."
      - alert: OttlaStoreIgnoresConditions
        expr: max by (job) (ottla_health_problems{problem="store_ignores_conditions"}) > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "A store does not enforce conditional writes"
          runbook: "Backups and tiers work there. Keep tables in another store, and never start a clone of the cluster with this one."
      - alert: OttlaStoreNotConfigured
        expr: ottla_health_problems{problem="store_not_configured"} > 0
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} lacks a store that other brokers have"
          runbook: "`ottla cluster health` names the keys. Set them as on the other brokers, and restart the broker."
      - alert: OttlaHoldsUnreleased
        expr: ottla_health_problems{problem="holds_unreleased"} > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "The logs of {{ $labels.instance }} cannot shrink, because it lacks a store that other brokers have"
          runbook: "Set `ottla.archive.url` and `ottla.table.url` as on the other brokers, and restart the broker."
      - alert: OttlaHoldsUnserved
        expr: max by (job) (ottla_health_problems{problem="holds_unserved"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "Retention and compaction wait for a copy that no broker writes"
          runbook: "Give the brokers the URL of the archive or the tables, or end the wait with the command that `ottla cluster health` names."
      - alert: OttlaTableFailing
        expr: sum without (problem) (ottla_health_problems{problem=~"tables_failing|tables_overdue"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot commit or read the tables of {{ $value }} topics"
          runbook: "`ottla cluster health` shows the cause. Until it is removed, the table gets old, and retention and compaction wait for it."
      - alert: OttlaTierFailing
        expr: ottla_health_problems{problem="tier_failing"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot maintain the tiers of {{ $value }} partitions"
          runbook: "`ottla cluster health` shows the cause. Until it is removed, the records stay on the local disks."
      - alert: OttlaPartitionsBehindTier
        expr: ottla_health_problems{problem="partitions_behind_tier"} > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Partitions on {{ $labels.instance }} refuse writes and reads until they have caught up with their tier"
          runbook: "`ottla cluster health` lists the partitions and shows the store's error. Repair the store or the broker's access to it."
      - alert: OttlaTierStoreFailing
        expr: ottla_health_problems{problem="tier_store_failing"} > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Requests of tiered storage to the object store fail on {{ $labels.instance }}"
          runbook: "`ottla cluster health` shows the store's error. Repair the store or the broker's access to it. Until then local disks fill, and readers of old records wait."
      - alert: OttlaTierUploadBehind
        expr: >-
          ottla_tier_upload_lag_max_seconds > 1800
          or ignoring (problem) ottla_health_problems{problem="tier_upload_stalled"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is behind in copying records to the object store"
          runbook: "`ottla topic describe NAME` shows the upload lag. Check the store and `remote.log.manager.copy.max.bytes.per.second`, and add disk space if it runs low. A large topic that has just become tiered is behind until its history is copied."
      - alert: OttlaTierObjectsDamaged
        expr: ottla_health_problems{problem="tier_objects_damaged"} > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has found {{ $value }} damaged or missing objects of tiered partitions"
          runbook: "`ottla cluster health` names the objects. Put them back into the store, or run `ottla backup repair`."
