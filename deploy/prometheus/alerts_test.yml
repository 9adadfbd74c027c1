# Run with: promtool test rules alerts_test.yml
# Each series has one sample per minute, and time() is 3600 at the evaluation.
rule_files: [alerts.yml]
evaluation_interval: 10m
tests:
  - name: IntertieProcessDown fires
    interval: 1m
    input_series:
      - {series: 'up{instance="bad",job="intertie-agent"}', values: 0x60}
    alert_rule_test:
      - alertname: IntertieProcessDown
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad, job: intertie-agent}
            exp_annotations:
              summary: Prometheus cannot scrape bad.
              runbook_url: docs/operate/runbooks.md#a-process-is-down

  - name: IntertieProcessDown is quiet
    interval: 1m
    input_series:
      - {series: 'up{instance="good",job="intertie-agent"}', values: 1x60}
      - {series: 'up{instance="brief",job="intertie-agent"}', values: 1x59 0}
      - {series: 'up{instance="other",job="node"}', values: 0x60}
    alert_rule_test:
      - alertname: IntertieProcessDown
        eval_time: 60m
        exp_alerts: []

  - name: IntertieDataDamaged fires
    interval: 1m
    input_series:
      - {series: 'intertie_blobs_damaged{instance="bad"}', values: 1x60}
    alert_rule_test:
      - alertname: IntertieDataDamaged
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: bad has damaged data that was not repaired.
              runbook_url: docs/operate/runbooks.md#stored-data-is-damaged

  - name: IntertieDataDamaged is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_blobs_damaged{instance="brief"}', values: 0x59 1}
    alert_rule_test:
      - alertname: IntertieDataDamaged
        eval_time: 60m
        exp_alerts: []

  - name: IntertieNoLeader fires if only standbys are left
    interval: 1m
    input_series:
      - {series: 'intertie_federation_leader{instance="a"}', values: 1x40 stale}
      - {series: 'intertie_federation_leader{instance="b"}', values: 0x60}
    alert_rule_test:
      - alertname: IntertieNoLeader
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: No replica of the federation is the leader.
              runbook_url: docs/operate/runbooks.md#the-federation-has-no-leader

  - name: IntertieNoLeader fires if all replicas are down
    interval: 1m
    input_series:
      - {series: 'intertie_federation_leader{instance="a"}', values: 1x40 stale}
    alert_rule_test:
      - alertname: IntertieNoLeader
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: No replica of the federation is the leader.
              runbook_url: docs/operate/runbooks.md#the-federation-has-no-leader

  - name: IntertieNoLeader is quiet after a failover
    interval: 1m
    input_series:
      - {series: 'intertie_federation_leader{instance="a"}', values: 1x40 stale}
      - {series: 'intertie_federation_leader{instance="b"}', values: 0x41 1x18}
    alert_rule_test:
      - alertname: IntertieNoLeader
        eval_time: 60m
        exp_alerts: []

  - name: IntertieNoLeader is quiet in a region's own Prometheus
    interval: 1m
    input_series:
      - {series: 'intertie_region_attached{instance="a"}', values: 1x60}
    alert_rule_test:
      - alertname: IntertieNoLeader
        eval_time: 60m
        exp_alerts: []

  - name: IntertieStoreUnavailable fires
    interval: 1m
    input_series:
      - {series: 'intertie_store_available{instance="bad"}', values: 0x60}
    alert_rule_test:
      - alertname: IntertieStoreUnavailable
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, instance: bad}
            exp_annotations:
              summary: bad cannot write to its store.
              runbook_url: docs/operate/runbooks.md#store-unavailable

  - name: IntertieStoreUnavailable is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_store_available{instance="good"}', values: 1x60}
      - {series: 'intertie_store_available{instance="brief"}', values: 1x59 0}
    alert_rule_test:
      - alertname: IntertieStoreUnavailable
        eval_time: 60m
        exp_alerts: []

  - name: IntertieAlarm fires
    interval: 1m
    input_series:
      - {series: 'intertie_alarms_total{instance="again",kind="log_fork"}', values: 1x54 2x5}
      - {series: 'intertie_alarms_total{instance="first",kind="log_fork"}', values: _x55 1x5}
    alert_rule_test:
      - alertname: IntertieAlarm
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: again, kind: log_fork}
            exp_annotations:
              summary: again raised the alarm log_fork.
              runbook_url: docs/operate/runbooks.md#an-alarm-was-raised
          - exp_labels: {severity: warning, instance: first, kind: log_fork}
            exp_annotations:
              summary: first raised the alarm log_fork.
              runbook_url: docs/operate/runbooks.md#an-alarm-was-raised

  - name: IntertieAlarm is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_alarms_total{instance="old",kind="log_fork"}', values: 1x60}
    alert_rule_test:
      - alertname: IntertieAlarm
        eval_time: 60m
        exp_alerts: []

  - name: IntertieReschedulingPaused fires
    interval: 1m
    input_series:
      - {series: 'intertie_rescheduling_paused{instance="bad"}', values: 1x60}
    alert_rule_test:
      - alertname: IntertieReschedulingPaused
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, instance: bad}
            exp_annotations:
              summary: The circuit breaker of bad has paused rescheduling.
              runbook_url: docs/operate/runbooks.md#rescheduling-is-paused

  - name: IntertieReschedulingPaused is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_rescheduling_paused{instance="good"}', values: 0x60}
      - {series: 'intertie_rescheduling_paused{instance="brief"}', values: 0x59 1}
    alert_rule_test:
      - alertname: IntertieReschedulingPaused
        eval_time: 60m
        exp_alerts: []

  - name: IntertieInternalErrors fires
    interval: 1m
    input_series:
      - {series: 'intertie_rpc_handled_total{instance="bad",code="INTERNAL"}', values: _x55 1x5}
    alert_rule_test:
      - alertname: IntertieInternalErrors
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: Calls to bad failed because of a bug.
              runbook_url: docs/operate/runbooks.md#calls-fail

  - name: IntertieInternalErrors is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_rpc_handled_total{instance="old",code="INTERNAL"}', values: 3x60}
      - {series: 'intertie_rpc_handled_total{instance="good",code="OK"}', values: 0+60x60}
    alert_rule_test:
      - alertname: IntertieInternalErrors
        eval_time: 60m
        exp_alerts: []

  - name: IntertieCallsRefused fires
    interval: 1m
    input_series:
      - {series: 'intertie_rpc_refused_total{instance="bad",reason="CLOCK_SKEW"}', values: 0+5x60}
    alert_rule_test:
      - alertname: IntertieCallsRefused
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad, reason: CLOCK_SKEW}
            exp_annotations:
              summary: bad keeps refusing calls with CLOCK_SKEW.
              runbook_url: docs/operate/runbooks.md#calls-fail

  - name: IntertieCallsRefused is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_rpc_refused_total{instance="burst",reason="CLOCK_SKEW"}', values: 0x50 99x9}
    alert_rule_test:
      - alertname: IntertieCallsRefused
        eval_time: 60m
        exp_alerts: []

  - name: IntertieRegionUnreachable fires
    interval: 1m
    input_series:
      - {series: 'intertie_federation_region_connected{instance="bad",region="eu"}', values: 0x60}
    alert_rule_test:
      - alertname: IntertieRegionUnreachable
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad, region: eu}
            exp_annotations:
              summary: The region eu has no session with the federation.
              runbook_url: docs/operate/runbooks.md#a-region-is-unreachable

  - name: IntertieRegionUnreachable is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_federation_region_connected{instance="good",region="eu"}', values: 1x60}
      - {series: 'intertie_federation_region_connected{instance="brief",region="eu"}', values: 1x59 0}
    alert_rule_test:
      - alertname: IntertieRegionUnreachable
        eval_time: 60m
        exp_alerts: []

  - name: IntertieFederationUnreachable fires
    interval: 1m
    input_series:
      - {series: 'intertie_region_attached{instance="bad"}', values: 0x60}
    alert_rule_test:
      - alertname: IntertieFederationUnreachable
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: The region at bad cannot reach the federation.
              runbook_url: docs/operate/runbooks.md#a-region-is-unreachable

  - name: IntertieFederationUnreachable is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_region_attached{instance="good"}', values: 1x60}
      - {series: 'intertie_region_attached{instance="brief"}', values: 1x59 0}
    alert_rule_test:
      - alertname: IntertieFederationUnreachable
        eval_time: 60m
        exp_alerts: []

  - name: IntertieLogNotCosigned fires
    interval: 1m
    input_series:
      - {series: 'intertie_log_size{instance="stuck",stage="sequenced"}', values: 10+10x60}
      - {series: 'intertie_log_size{instance="never",stage="sequenced"}', values: 10+10x60}
      - {series: 'intertie_log_size{instance="stuck",stage="cosigned"}', values: 10x60}
      - {series: 'intertie_region_attached{instance="stuck"}', values: 1x60}
      - {series: 'intertie_region_attached{instance="never"}', values: 1x60}
    alert_rule_test:
      - alertname: IntertieLogNotCosigned
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: stuck}
            exp_annotations:
              summary: Usage records of stuck have waited 15 minutes for the federation's signature.
              runbook_url: docs/operate/runbooks.md#log-not-cosigned
          - exp_labels: {severity: warning, instance: never}
            exp_annotations:
              summary: Usage records of never have waited 15 minutes for the federation's signature.
              runbook_url: docs/operate/runbooks.md#log-not-cosigned

  - name: IntertieLogNotCosigned is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_log_size{instance="good",stage="sequenced"}', values: 10+10x60}
      - {series: 'intertie_log_size{instance="standalone",stage="sequenced"}', values: 10+10x60}
      - {series: 'intertie_log_size{instance="good",stage="cosigned"}', values: 0+10x60}
      - {series: 'intertie_region_attached{instance="good"}', values: 1x60}
    alert_rule_test:
      - alertname: IntertieLogNotCosigned
        eval_time: 60m
        exp_alerts: []

  - name: IntertiePartnerUnreachable fires
    interval: 1m
    input_series:
      - {series: 'intertie_partner_attached{instance="a",partner="east"}', values: 0x60}
    alert_rule_test:
      - alertname: IntertiePartnerUnreachable
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, partner: east}
            exp_annotations:
              summary: The region at a cannot reach its partner east.
              runbook_url: docs/operate/runbooks.md#a-partner-has-a-problem

  - name: IntertiePartnerUnreachable is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_partner_attached{instance="a",partner="east"}', values: 1x30 0x29}
    alert_rule_test:
      - alertname: IntertiePartnerUnreachable
        eval_time: 60m
        exp_alerts: []

  - name: IntertiePartnerLogNotCosigned fires
    interval: 1m
    input_series:
      - {series: 'intertie_partner_log_size{instance="a",partner="east",stage="sequenced"}', values: 10+10x60}
      - {series: 'intertie_partner_log_size{instance="a",partner="east",stage="cosigned"}', values: 10x60}
      - {series: 'intertie_partner_attached{instance="a",partner="east"}', values: 1x60}
      - {series: 'intertie_partner_log_forked{instance="a",partner="west"}', values: 1x60}
    alert_rule_test:
      - alertname: IntertiePartnerLogNotCosigned
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, partner: east}
            exp_annotations:
              summary: The partner east does not sign the usage records of a.
              runbook_url: docs/operate/runbooks.md#a-partner-has-a-problem
          - exp_labels: {severity: warning, instance: a, partner: west}
            exp_annotations:
              summary: The partner west does not sign the usage records of a.
              runbook_url: docs/operate/runbooks.md#a-partner-has-a-problem

  - name: IntertiePartnerLogNotCosigned is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_partner_log_size{instance="a",partner="east",stage="sequenced"}', values: 10+10x60}
      - {series: 'intertie_partner_log_size{instance="a",partner="east",stage="cosigned"}', values: 0+10x60}
      - {series: 'intertie_partner_attached{instance="a",partner="east"}', values: 1x60}
      - {series: 'intertie_partner_log_size{instance="a",partner="west",stage="sequenced"}', values: 10+10x60}
      - {series: 'intertie_partner_log_size{instance="a",partner="west",stage="cosigned"}', values: 10x60}
      - {series: 'intertie_partner_attached{instance="a",partner="west"}', values: 0x60}
      - {series: 'intertie_partner_log_forked{instance="a",partner="east"}', values: 0x60}
    alert_rule_test:
      - alertname: IntertiePartnerLogNotCosigned
        eval_time: 60m
        exp_alerts: []

  - name: IntertieNodesUnreachable fires
    interval: 1m
    input_series:
      - {series: 'intertie_region_unreachable_nodes{instance="bad"}', values: 2x60}
    alert_rule_test:
      - alertname: IntertieNodesUnreachable
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: The region at bad cannot reach some of its nodes.
              runbook_url: docs/operate/runbooks.md#a-node-is-unreachable

  - name: IntertieNodesUnreachable is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_region_unreachable_nodes{instance="good"}', values: 0x60}
      - {series: 'intertie_region_unreachable_nodes{instance="brief"}', values: 0x59 2}
    alert_rule_test:
      - alertname: IntertieNodesUnreachable
        eval_time: 60m
        exp_alerts: []

  - name: IntertieAgentDetached fires
    interval: 1m
    input_series:
      - {series: 'intertie_agent_attached{instance="bad"}', values: 0x60}
    alert_rule_test:
      - alertname: IntertieAgentDetached
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: The agent at bad cannot reach its region.
              runbook_url: docs/operate/runbooks.md#a-node-is-unreachable

  - name: IntertieAgentDetached is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_agent_attached{instance="good"}', values: 1x60}
      - {series: 'intertie_agent_attached{instance="brief"}', values: 1x59 0}
    alert_rule_test:
      - alertname: IntertieAgentDetached
        eval_time: 60m
        exp_alerts: []

  - name: IntertieSupervisorRestarted fires
    interval: 1m
    input_series:
      - {series: 'intertie_agent_supervisor_starts{instance="bad"}', values: 1x54 2x5}
    alert_rule_test:
      - alertname: IntertieSupervisorRestarted
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: The supervisor at bad died, and its tasks with it.
              runbook_url: docs/operate/runbooks.md#a-supervisor-died

  - name: IntertieSupervisorRestarted is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_agent_supervisor_starts{instance="old"}', values: 2x60}
      - {series: 'intertie_agent_supervisor_starts{instance="rebooted"}', values: 0x54 1x5}
    alert_rule_test:
      - alertname: IntertieSupervisorRestarted
        eval_time: 60m
        exp_alerts: []

  - name: IntertieHardwareQuarantined fires
    interval: 1m
    input_series:
      - {series: 'intertie_region_unhealthy{instance="bad",kind="device",state="QUARANTINED"}', values: 1x60}
    alert_rule_test:
      - alertname: IntertieHardwareQuarantined
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad, kind: device, state: QUARANTINED}
            exp_annotations:
              summary: A device of the region at bad is quarantined.
              runbook_url: docs/operate/runbooks.md#a-node-is-quarantined

  - name: IntertieHardwareQuarantined is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_region_unhealthy{instance="good",kind="device",state="QUARANTINED"}', values: 0x60}
      - {series: 'intertie_region_unhealthy{instance="brief",kind="device",state="QUARANTINED"}', values: 0x59 1}
    alert_rule_test:
      - alertname: IntertieHardwareQuarantined
        eval_time: 60m
        exp_alerts: []

  - name: IntertieTasksFailing fires
    interval: 1m
    input_series:
      - {series: 'intertie_federation_tasks_ended_total{instance="bad",state="FAILED",failure_class="HARDWARE"}', values: 0+1x60}
      - {series: 'intertie_federation_tasks_ended_total{instance="bad",state="SUCCEEDED"}', values: 0+2x60}
    alert_rule_test:
      - alertname: IntertieTasksFailing
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: More than 10% of tasks fail for reasons other than their own program.
              runbook_url: docs/operate/runbooks.md#tasks-fail-or-are-held

  - name: IntertieTasksFailing is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_federation_tasks_ended_total{instance="large",state="FAILED",failure_class="HARDWARE"}', values: 0+1x60}
      - {series: 'intertie_federation_tasks_ended_total{instance="large",state="SUCCEEDED"}', values: 0+99x60}
      - {series: 'intertie_federation_tasks_ended_total{instance="typos",state="FAILED",failure_class="USER"}', values: 0+9x60}
      - {series: 'intertie_federation_tasks_ended_total{instance="few",state="FAILED",failure_class="IO"}', values: 0x40 2x19}
    alert_rule_test:
      - alertname: IntertieTasksFailing
        eval_time: 60m
        exp_alerts: []

  - name: IntertieTasksHeld fires
    interval: 1m
    input_series:
      - {series: 'intertie_federation_tasks{instance="bad",state="HELD"}', values: 3x60}
    alert_rule_test:
      - alertname: IntertieTasksHeld
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: info, instance: bad, state: HELD}
            exp_annotations:
              summary: Held tasks are waiting for a person.
              runbook_url: docs/operate/runbooks.md#tasks-fail-or-are-held

  - name: IntertieTasksHeld is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_federation_tasks{instance="good",state="HELD"}', values: 0x60}
      - {series: 'intertie_federation_tasks{instance="brief",state="HELD"}', values: 0x59 3}
    alert_rule_test:
      - alertname: IntertieTasksHeld
        eval_time: 60m
        exp_alerts: []

  - name: IntertieRunsLost fires
    interval: 1m
    input_series:
      - {series: 'intertie_region_runs_ended_total{instance="bad",outcome="LOST"}', values: 0+1x60}
    alert_rule_test:
      - alertname: IntertieRunsLost
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: The region at bad keeps losing runs.
              runbook_url: docs/operate/runbooks.md#a-node-is-unreachable

  - name: IntertieRunsLost is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_region_runs_ended_total{instance="few",outcome="LOST"}', values: 0x50 2x9}
      - {series: 'intertie_region_runs_ended_total{instance="good",outcome="SUCCEEDED"}', values: 0+9x60}
    alert_rule_test:
      - alertname: IntertieRunsLost
        eval_time: 60m
        exp_alerts: []

  - name: IntertieQueueWaitLong fires
    interval: 1m
    input_series:
      - {series: 'intertie_region_oldest_queued_seconds{instance="bad"}', values: 20000x60}
    alert_rule_test:
      - alertname: IntertieQueueWaitLong
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: A run has been queued at bad for more than 4 hours.
              runbook_url: docs/operate/runbooks.md#runs-wait-too-long

  - name: IntertieQueueWaitLong is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_region_oldest_queued_seconds{instance="good"}', values: 3600x60}
      - {series: 'intertie_region_oldest_queued_seconds{instance="brief"}', values: 3600x59 20000}
    alert_rule_test:
      - alertname: IntertieQueueWaitLong
        eval_time: 60m
        exp_alerts: []

  - name: IntertieDevicesFragmented fires
    interval: 1m
    input_series:
      - {series: 'intertie_region_free_devices{instance="bad",model="H100"}', values: 8x60}
      - {series: 'intertie_region_fragmented_devices{instance="bad",model="H100"}', values: 6x60}
      - {series: 'intertie_region_runs{instance="bad",state="queued"}', values: 2x60}
    alert_rule_test:
      - alertname: IntertieDevicesFragmented
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: info, instance: bad, model: H100}
            exp_annotations:
              summary: Runs wait at bad, but most free H100 devices are unusable for them.
              runbook_url: docs/operate/runbooks.md#runs-wait-too-long

  - name: IntertieDevicesFragmented is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_region_free_devices{instance="no-queue",model="H100"}', values: 8x60}
      - {series: 'intertie_region_fragmented_devices{instance="no-queue",model="H100"}', values: 6x60}
      - {series: 'intertie_region_runs{instance="no-queue",state="queued"}', values: 0x60}
      - {series: 'intertie_region_free_devices{instance="usable",model="H100"}', values: 64x60}
      - {series: 'intertie_region_fragmented_devices{instance="usable",model="H100"}', values: 6x60}
      - {series: 'intertie_region_runs{instance="usable",state="queued"}', values: 2x60}
      - {series: 'intertie_region_free_devices{instance="full",model="H100"}', values: 1x60}
      - {series: 'intertie_region_fragmented_devices{instance="full",model="H100"}', values: 1x60}
      - {series: 'intertie_region_runs{instance="full",state="queued"}', values: 2x60}
    alert_rule_test:
      - alertname: IntertieDevicesFragmented
        eval_time: 60m
        exp_alerts: []

  - name: IntertieReclaimLate fires
    interval: 1m
    input_series:
      - {series: 'intertie_region_overdue_reclaims{instance="overdue"}', values: 1x60}
      - {series: 'intertie_region_reclaim_seconds_count{instance="late",result="late"}', values: 0x54 1x5}
    alert_rule_test:
      - alertname: IntertieReclaimLate
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, instance: overdue}
            exp_annotations:
              summary: Guests at overdue did not leave by the deadline of a reclaim.
              runbook_url: docs/operate/runbooks.md#a-reclaim-is-late
          - exp_labels: {severity: critical, instance: late}
            exp_annotations:
              summary: Guests at late did not leave by the deadline of a reclaim.
              runbook_url: docs/operate/runbooks.md#a-reclaim-is-late

  - name: IntertieReclaimLate is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_region_overdue_reclaims{instance="good"}', values: 0x60}
      - {series: 'intertie_region_reclaim_seconds_count{instance="good",result="on_time"}', values: 0+1x60}
    alert_rule_test:
      - alertname: IntertieReclaimLate
        eval_time: 60m
        exp_alerts: []

  - name: IntertieProviderFailing fires
    interval: 1m
    input_series:
      - {series: 'intertie_provider_healthy{instance="bad",provider="hpc"}', values: 0x60}
    alert_rule_test:
      - alertname: IntertieProviderFailing
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad, provider: hpc}
            exp_annotations:
              summary: The provider hpc at bad cannot start pilots.
              runbook_url: docs/operate/runbooks.md#pilots-do-not-start

  - name: IntertieProviderFailing is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_provider_healthy{instance="good",provider="hpc"}', values: 1x60}
      - {series: 'intertie_provider_healthy{instance="brief",provider="hpc"}', values: 1x59 0}
    alert_rule_test:
      - alertname: IntertieProviderFailing
        eval_time: 60m
        exp_alerts: []

  - name: IntertieBudgetNearlySpent fires
    interval: 1m
    input_series:
      - {series: 'intertie_project_spent{instance="bad",project="vision"}', values: 95x60}
      - {series: 'intertie_project_budget{instance="bad",project="vision"}', values: 100x60}
    alert_rule_test:
      - alertname: IntertieBudgetNearlySpent
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad, project: vision}
            exp_annotations:
              summary: The project vision has spent more than 90% of its monthly budget.
              runbook_url: docs/operate/runbooks.md#money-runs-out

  - name: IntertieBudgetNearlySpent is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_project_spent{instance="good",project="vision"}', values: 85x60}
      - {series: 'intertie_project_budget{instance="good",project="vision"}', values: 100x60}
      - {series: 'intertie_project_spent{instance="unlimited",project="vision"}', values: 999x60}
    alert_rule_test:
      - alertname: IntertieBudgetNearlySpent
        eval_time: 60m
        exp_alerts: []

  - name: IntertieBalanceLow fires
    interval: 1m
    input_series:
      - {series: 'intertie_account_balance_low{instance="bad",account="acme",unit="EUR"}', values: 1x60}
    alert_rule_test:
      - alertname: IntertieBalanceLow
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad, account: acme, unit: EUR}
            exp_annotations:
              summary: The prepaid account acme is running out of EUR.
              runbook_url: docs/operate/runbooks.md#money-runs-out

  - name: IntertieBalanceLow is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_account_balance_low{instance="good",account="acme",unit="EUR"}', values: 0x60}
      - {series: 'intertie_account_balance_low{instance="brief",account="acme",unit="EUR"}', values: 0x59 1}
    alert_rule_test:
      - alertname: IntertieBalanceLow
        eval_time: 60m
        exp_alerts: []

  - name: IntertieCertificateNotRenewed fires
    interval: 1m
    input_series:
      - {series: 'intertie_certificate_not_before_seconds{instance="bad"}', values: -16000x60}
      - {series: 'intertie_certificate_not_after_seconds{instance="bad"}', values: 6000x60}
      - {series: 'intertie_certificate_not_before_seconds{instance="expired"}', values: -2000x60}
      - {series: 'intertie_certificate_not_after_seconds{instance="expired"}', values: 2500x60}
    alert_rule_test:
      - alertname: IntertieCertificateNotRenewed
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: critical, instance: bad}
            exp_annotations:
              summary: The certificate of bad is not being renewed.
              runbook_url: docs/operate/runbooks.md#certificate-expired
          - exp_labels: {severity: critical, instance: expired}
            exp_annotations:
              summary: The certificate of expired is not being renewed.
              runbook_url: docs/operate/runbooks.md#certificate-expired

  - name: IntertieCertificateNotRenewed is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_certificate_not_before_seconds{instance="good"}', values: 300x60}
      - {series: 'intertie_certificate_not_after_seconds{instance="good"}', values: 4800x60}
    alert_rule_test:
      - alertname: IntertieCertificateNotRenewed
        eval_time: 60m
        exp_alerts: []

  - name: IntertieBackupFailing fires
    interval: 1m
    input_series:
      - {series: 'intertie_backup_failing{instance="bad"}', values: 1x60}
    alert_rule_test:
      - alertname: IntertieBackupFailing
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad}
            exp_annotations:
              summary: The scheduled backups of bad fail.
              runbook_url: docs/operate/runbooks.md#no-recent-backup

  - name: IntertieBackupFailing is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_backup_failing{instance="a"}', values: 0x50 1x10}
    alert_rule_test:
      - alertname: IntertieBackupFailing
        eval_time: 60m
        exp_alerts: []

  - name: IntertieCaExpiresSoon fires
    interval: 1m
    input_series:
      - {series: 'intertie_ca_not_after_seconds{instance="a",ca="issuer"}', values: 7689600x60}
      - {series: 'intertie_ca_not_after_seconds{instance="b",ca="issuer"}', values: 7689600x60}
    alert_rule_test:
      - alertname: IntertieCaExpiresSoon
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, ca: issuer}
            exp_annotations:
              summary: A CA (issuer) expires within 90 days.
              runbook_url: docs/operate/runbooks.md#a-ca-or-a-credential-expires

  - name: IntertieCaExpiresSoon is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_ca_not_after_seconds{instance="a",ca="root"}', values: 7862400x60}
    alert_rule_test:
      - alertname: IntertieCaExpiresSoon
        eval_time: 60m
        exp_alerts: []

  - name: IntertieCredentialExpiresSoon fires
    interval: 1m
    input_series:
      - {series: 'intertie_credential_not_after_seconds{instance="bad",credential="5be1",subject="nightly"}', values: 1123200x60}
    alert_rule_test:
      - alertname: IntertieCredentialExpiresSoon
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: warning, instance: bad, credential: 5be1, subject: nightly}
            exp_annotations:
              summary: The secret 5be1 of nightly expires within 14 days, or has expired.
              runbook_url: docs/operate/runbooks.md#a-ca-or-a-credential-expires

  - name: IntertieCredentialExpiresSoon is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_credential_not_after_seconds{instance="good",credential="5be1",subject="nightly"}', values: 1296000x60}
    alert_rule_test:
      - alertname: IntertieCredentialExpiresSoon
        eval_time: 60m
        exp_alerts: []

  - name: IntertiePackageExpiresSoon fires
    interval: 1m
    input_series:
      - {series: 'intertie_account_package_not_after_seconds{instance="bad",account="acme",unit="EUR"}', values: 1123200x60}
    alert_rule_test:
      - alertname: IntertiePackageExpiresSoon
        eval_time: 60m
        exp_alerts:
          - exp_labels: {severity: info, instance: bad, account: acme, unit: EUR}
            exp_annotations:
              summary: A package of acme with unused EUR expires within 14 days.
              runbook_url: docs/operate/runbooks.md#money-runs-out

  - name: IntertiePackageExpiresSoon is quiet
    interval: 1m
    input_series:
      - {series: 'intertie_account_package_not_after_seconds{instance="good",account="acme",unit="EUR"}', values: 1296000x60}
    alert_rule_test:
      - alertname: IntertiePackageExpiresSoon
        eval_time: 60m
        exp_alerts: []
