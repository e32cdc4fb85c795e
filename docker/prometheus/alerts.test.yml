# promtool test rules: the cluster is healthy at first, then every kind of failure occurs.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'up', values: 1x10 0x60 }
      - { series: 'ottla_build_info', values: 1x10 stale }
      - { series: 'ottla_ready', values: 1x10 0x60 }
      - { series: 'kafka_controller_kafkacontroller_activecontrollercount', values: 1x10 0x60 }
      - { series: 'kafka_controller_kafkacontroller_offlinepartitionscount', values: 0x10 2x60 }
      - { series: 'kafka_server_replicamanager_underminisrpartitioncount', values: 0x10 2x60 }
      - { series: 'kafka_server_replicamanager_underreplicatedpartitions', values: 0x10 2x60 }
      - { series: 'ottla_consumer_lag_seconds', values: 0+60x70 }
      - { series: 'commitlog_consumer_lag', values: 0+100x70 }
      - { series: 'ottla_log_directory_free_bytes', values: 500-5x70 }
      - { series: 'ottla_log_directory_total_bytes', values: 1000x70 }
      - { series: 'ottla_log_directory_state{state="low"}', values: 1x10 stale }
      - { series: 'ottla_log_directory_state{state="full"}', values: _x11 1x60 }
      - { series: 'ottla_scrub_damaged_places', values: 0x10 1x60 }
      - { series: 'ottla_archive_backup_age_seconds', values: 0+60x70 }
      - { series: 'ottla_archive_interval_seconds', values: 300x70 }
      - { series: 'ottla_health_problems{problem="no_lease"}', values: 0x10 1x60 }
      - { series: 'ottla_health_problems{problem="metadata_stalled"}', values: 0x10 1x60 }
      - { series: 'ottla_health_problems{problem="controller_disk_failing"}', values: 0x10 1x60 }
      - { series: 'ottla_health_problems{problem="voters_behind"}', values: 0x10 1x60 }
      - { series: 'ottla_health_problems{problem="replicas_offline"}', values: 0x10 1x60 }
      - { series: 'ottla_health_problems{problem="log_dir_low"}', values: 0x10 1x60 }
      - { series: 'ottla_health_problems{problem="records_quarantined"}', values: 0x10 1x60 }
      - { series: 'ottla_health_problems{problem="moves_starved"}', values: 0x10 1x60 }
      - { series: 'ottla_health_problems{problem="dead_letters_blocked"}', values: 0x10 1x60 }
      - { series: 'ottla_health_problems{problem="schemas_deleted"}', values: 0x10 1x60 }
      - { series: 'ottla_health_problems{problem="tables_failing"}', values: 0x10 1x60 }
      - { series: 'ottla_health_problems{problem="tier_store_failing"}', values: 0x10 1x60 }
      - { series: 'ottla_health_problems{problem="partitions_behind_tier"}', values: 0x10 1x60 }
      - { series: 'ottla_health_problems{problem="tier_objects_damaged"}', values: 0x10 1x60 }
      - { series: 'ottla_tier_upload_lag_max_seconds', values: 0+60x70 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 4m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples:
          - { labels: '{alertname="OttlaBrokerDown"}', value: 1 }
          - { labels: '{alertname="OttlaBrokerNotReady"}', value: 1 }
          - { labels: '{alertname="OttlaNoController"}', value: 1 }
          - { labels: '{alertname="OttlaPartitionsOffline"}', value: 1 }
          - { labels: '{alertname="OttlaBelowMinInSync"}', value: 1 }
          - { labels: '{alertname="OttlaUnderReplicated"}', value: 1 }
          - { labels: '{alertname="OttlaConsumerLagGrowing"}', value: 1 }
          - { labels: '{alertname="OttlaDiskFillsUp"}', value: 1 }
          - { labels: '{alertname="OttlaDirectoryUnusable"}', value: 1 }
          - { labels: '{alertname="OttlaDataDamaged"}', value: 1 }
          - { labels: '{alertname="OttlaArchiveBehind"}', value: 1 }
          - { labels: '{alertname="OttlaNodeCutOff"}', value: 1 }
          - { labels: '{alertname="OttlaMetadataStalled"}', value: 1 }
          - { labels: '{alertname="OttlaControllerDiskFailing"}', value: 1 }
          - { labels: '{alertname="OttlaNodeMissing"}', value: 1 }
          - { labels: '{alertname="OttlaReplicasOffline"}', value: 1 }
          - { labels: '{alertname="OttlaDiskLow"}', value: 1 }
          - { labels: '{alertname="OttlaRecordsAtRisk"}', value: 1 }
          - { labels: '{alertname="OttlaMovesStalled"}', value: 1 }
          - { labels: '{alertname="OttlaDeadLettersBlocked"}', value: 1 }
          - { labels: '{alertname="OttlaSchemasDeleted"}', value: 1 }
          - { labels: '{alertname="OttlaTableFailing"}', value: 1 }
          - { labels: '{alertname="OttlaTierStoreFailing"}', value: 1 }
          - { labels: '{alertname="OttlaPartitionsBehindTier"}', value: 1 }
          - { labels: '{alertname="OttlaTierUploadBehind"}', value: 1 }
          - { labels: '{alertname="OttlaTierObjectsDamaged"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'ottla_health_problems{problem="reassignment_waiting"}', values: 1x400 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 5h, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 390m
        exp_samples:
          - { labels: '{alertname="OttlaReassignmentStuck"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'ottla_scrape_incomplete', values: 1x30 }
      - { series: 'ottla_ready', values: 0x8 1x22 }
    promql_expr_test:
      - { expr: 'ALERTS{alertstate="firing"}', eval_time: 8m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="OttlaScrapeIncomplete"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'ottla_tier_upload_lag_max_seconds', values: 0+60x20 }
      - { series: 'ottla_health_problems{problem="tier_upload_stalled"}', values: 0x6 1x20 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 6m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="OttlaTierUploadBehind"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'ottla_health_problems{problem="archive_failing"}', values: 0x5 1x10 0x45 }
      - { series: 'ottla_health_problems{problem="archive_overdue"}', values: 0x20 1x40 }
      - { series: 'ottla_health_problems{problem="link_failing"}', values: 0x5 1x10 0x45 }
      - { series: 'ottla_health_problems{problem="link_overdue"}', values: 0x20 1x40 }
      - { series: 'ottla_health_problems{problem="tables_overdue"}', values: 0x20 1x40 }
      - { series: 'ottla_health_problems{problem="tier_failing"}', values: 0x20 1x40 }
      - { series: 'ottla_health_problems{problem="archive_missed_records"}', values: 0x20 1x40 }
      - { series: 'ottla_health_problems{problem="link_missed_records"}', values: 0x20 1x40 }
      - { series: 'ottla_health_problems{problem="tables_missed_records"}', values: 0x20 1x40 }
      - { series: 'ottla_health_problems{problem="tier_missed_records"}', values: 0x20 1x40 }
      - { series: 'ottla_health_problems{problem="store_not_configured"}', values: 0x20 1x40 }
      - { series: 'ottla_health_problems{problem="holds_unreleased"}', values: 0x20 1x40 }
      - { series: 'ottla_health_problems{problem="holds_unserved"}', values: 0x20 1x40 }
      - { series: 'ottla_health_problems{problem="copies_unfilled"}', values: 0x20 1x40 }
      - { series: 'ottla_health_problems{problem="link_paused"}', values: 1x60 }
      - { series: 'ottla_health_problems{problem="losses_acknowledged"}', values: 1x60 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 4m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples:
          - { labels: '{alertname="OttlaArchiveFailing"}', value: 1 }
          - { labels: '{alertname="OttlaLinkFailing"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 55m
        exp_samples:
          - { labels: '{alertname="OttlaArchiveFailing"}', value: 1 }
          - { labels: '{alertname="OttlaLinkFailing"}', value: 1 }
          - { labels: '{alertname="OttlaTableFailing"}', value: 1 }
          - { labels: '{alertname="OttlaTierFailing"}', value: 1 }
          - { labels: '{alertname="OttlaCopyMissedRecords"}', value: 4 }
          - { labels: '{alertname="OttlaCopyUnfilled"}', value: 1 }
          - { labels: '{alertname="OttlaStoreNotConfigured"}', value: 1 }
          - { labels: '{alertname="OttlaHoldsUnreleased"}', value: 1 }
          - { labels: '{alertname="OttlaHoldsUnserved"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'ottla_health_problems{problem="store_conflict"}', values: 0x5 1x55 }
      - { series: 'ottla_health_problems{problem="store_deletions_wait"}', values: 0x5 1x55 }
      - { series: 'ottla_health_problems{problem="store_ignores_conditions"}', values: 0x5 1x55 }
    promql_expr_test:
      - { expr: ALERTS, eval_time: 4m, exp_samples: [] }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 55m
        exp_samples:
          - { labels: '{alertname="OttlaStoreDisputed"}', value: 1 }
          - { labels: '{alertname="OttlaStoreDeletionsWait"}', value: 1 }
          - { labels: '{alertname="OttlaStoreIgnoresConditions"}', value: 1 }
