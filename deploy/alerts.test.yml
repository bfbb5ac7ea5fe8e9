# Tests of alerts.yml, for `make alerts`: each rule fires for the pipeline with its fault, and none for the healthy one.
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - { series: 'highwater_pipeline_status{pipeline="healthy",status="restarting"}', values: 0x27 1 0 0 }
      - { series: 'highwater_checkpoints_total{pipeline="healthy",process="0"}', values: 1+60x30 }
      - { series: 'highwater_pipeline_attempts_total{pipeline="healthy"}', values: 1x28 2 2 }
      - { series: 'highwater_step_lag_rows{pipeline="healthy",step="source"}', values: 900000-1000x30 }
      - { series: 'highwater_step_event_time_lag_seconds{pipeline="healthy",step="count"}', values: 30x30 }
      - { series: 'highwater_step_bad_records_total{pipeline="healthy",step="source"}', values: 3x30 }
      - { series: 'highwater_pipeline_status{pipeline="failed",status="failed"}', values: 1x30 }
      # its status is "running" whenever an attempt is under way
      - { series: 'highwater_pipeline_attempts_total{pipeline="looping"}', values: 1+1x30 }
      - { series: 'highwater_checkpoints_total{pipeline="stuck",process="0"}', values: 7x30 }
      - { series: 'highwater_step_lag_rows{pipeline="slow",step="source"}', values: 0+5000x30 }
      - { series: 'highwater_step_event_time_lag_seconds{pipeline="held",step="count"}', values: 0+60x30 }
      # a lake's rows wait for an hour by design, and one of its commits is slow
      - { series: 'highwater_sink_waiting_seconds{pipeline="healthy",step="sink lake"}', values: 1800+60x30 }
      - { series: 'highwater_sink_overdue_seconds{pipeline="healthy",step="sink lake"}', values: 0x28 70 130 }
      - { series: 'highwater_sink_overdue_seconds{pipeline="stale",step="sink hook"}', values: 0+40x26 stale 1120+40x2 }
      - { series: 'highwater_sink_skipped_rows_total{pipeline="healthy",step="sink hook"}', values: 0x5 3x24 }
      - { series: 'highwater_sink_skipped_rows_total{pipeline="skipping",step="sink hook"}', values: 1x25 2x4 }
      - { series: 'highwater_sink_skipped_rows_total{pipeline="skipped-at-once",step="sink hook"}', values: _x26 1x4 }
      - { series: 'highwater_sink_other_copy{pipeline="healthy",step="sink lake"}', values: 1x10 0x19 }
      - { series: 'highwater_sink_other_copy{pipeline="twice",step="sink lake"}', values: 1x28 0 0 }
      - { series: 'highwater_processing_time_ahead_seconds{pipeline="healthy"}', values: 0x30 }
      - { series: 'highwater_processing_time_ahead_seconds{pipeline="ahead"}', values: 86400-60x30 }
      - { series: 'highwater_step_bad_records_total{pipeline="refusing",step="source"}', values: 0+1x30 }
      - { series: 'highwater_pipeline_status{pipeline="healthy",status="running"}', values: 1x27 0 1 1 }
      - { series: 'highwater_pipeline_info{pipeline="healthy"}', values: 1x30 }
      - { series: 'highwater_pipeline_health{pipeline="healthy",health="healthy"}', values: 1x30 }
      - { series: 'highwater_pipeline_health{pipeline="healthy",health="unhealthy"}', values: 0x27 1 0 0 }
      - { series: 'highwater_pipeline_health{pipeline="late",health="unhealthy"}', values: 1x30 }
      - { series: 'highwater_pipeline_cause{pipeline="late",cause="late_rows",health="unhealthy"}', values: 1x30 }
      - { series: 'highwater_step_late_rows_total{pipeline="healthy",step="count"}', values: 0x5 4x24 }
      - { series: 'highwater_step_late_rows_total{pipeline="one-late",step="count"}', values: 0x25 1x4 }
      - { series: 'highwater_pipeline_cause{pipeline="few-late",cause="late_rows",health="healthy"}', values: 1x30 }
      - { series: 'highwater_pipeline_cause_detail{pipeline="few-late",cause="late_rows",detail="some_rows"}', values: 1x30 }
      - { series: 'highwater_pipeline_cause_detail{pipeline="healthy",cause="restarting",detail="retrying"}', values: 1x10 stale _x17 1 stale }
      - { series: 'highwater_pipeline_cause_detail{pipeline="denied",cause="restarting",detail="retrying"}', values: _x24 1 1 stale 1 stale 1 1 }
      - { series: 'highwater_table_status{pipeline="mirror",table="a",status="set_aside"}', values: 1x30 }
      - { series: 'highwater_table_status{pipeline="healthy",table="b",status="snapshotting"}', values: 1x30 }
      - { series: 'highwater_pipeline_status{pipeline="mute",status="running"}', values: 1x30 }
      - { series: 'highwater_certificate_expiry_timestamp_seconds{node="old"}', values: 864000x30 }
      - { series: 'highwater_certificate_expiry_timestamp_seconds{node="new"}', values: 31536000x30 }
    promql_expr_test:
      - expr: count by (alertname, pipeline, node) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="HighwaterPipelineFailed",pipeline="failed"}', value: 1 }
          - { labels: '{alertname="HighwaterPipelineRestarts",pipeline="looping"}', value: 1 }
          - { labels: '{alertname="HighwaterNoCheckpoints",pipeline="stuck"}', value: 1 }
          - { labels: '{alertname="HighwaterFallsBehind",pipeline="slow"}', value: 1 }
          - { labels: '{alertname="HighwaterSinkStale",pipeline="stale"}', value: 1 }
          - { labels: '{alertname="HighwaterRowsSkipped",pipeline="skipping"}', value: 1 }
          - { labels: '{alertname="HighwaterRowsSkipped",pipeline="skipped-at-once"}', value: 1 }
          - { labels: '{alertname="HighwaterSecondCopy",pipeline="twice"}', value: 1 }
          - { labels: '{alertname="HighwaterWatermarkStands",pipeline="held"}', value: 1 }
          - { labels: '{alertname="HighwaterClockBehind",pipeline="ahead"}', value: 1 }
          - { labels: '{alertname="HighwaterRecordsRefused",pipeline="refusing"}', value: 1 }
          - { labels: '{alertname="HighwaterPipelineNotHealthy",pipeline="late"}', value: 1 }
          - { labels: '{alertname="HighwaterPipelineHeldUp",pipeline="late"}', value: 1 }
          - { labels: '{alertname="HighwaterLateRows",pipeline="late"}', value: 1 }
          - { labels: '{alertname="HighwaterLateRows",pipeline="one-late"}', value: 1 }
          - { labels: '{alertname="HighwaterLateRows",pipeline="few-late"}', value: 1 }
          - { labels: '{alertname="HighwaterPipelineRetries",pipeline="denied"}', value: 1 }
          - { labels: '{alertname="HighwaterPipelineExportsNothing",pipeline="mute"}', value: 1 }
          - { labels: '{alertname="HighwaterTableSetAside",pipeline="mirror"}', value: 1 }
          - { labels: '{alertname="HighwaterCertificateExpires",node="old"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'highwater_pipeline_cause{pipeline="quiet",cause="no_rows",health="idle"}', values: 1x70 }
    promql_expr_test:
      - expr: count by (alertname, pipeline) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples:
          - { labels: '{alertname="HighwaterPipelineWritesNothing",pipeline="quiet"}', value: 1 }
          - { labels: '{alertname="HighwaterNoServer"}', value: 1 }
  - interval: 1m
    input_series:
      - { series: 'highwater_pipeline_status{pipeline="paused",status="stopped"}', values: 1x20 }
      - { series: 'highwater_pipeline_retained_log_bytes{pipeline="paused"}', values: 0+1000000x20 }
      - { series: 'highwater_pipeline_retained_log_bytes{pipeline="forgotten"}', values: 0+200000000x20 }
      - { series: 'highwater_split_lag_bytes{pipeline="burst",split="changes"}', values: 0x15 2000000000x4 }
      - { series: 'highwater_split_lag_bytes{pipeline="behind",split="changes"}', values: 2000000000x20 }
    promql_expr_test:
      - expr: count by (alertname, pipeline) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="HighwaterSlotHoldsLog",pipeline="forgotten"}', value: 1 }
          - { labels: '{alertname="HighwaterLogLag",pipeline="behind"}', value: 1 }
