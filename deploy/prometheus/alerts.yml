# Alert rules for Intertie (docs/operate/monitoring.md). alerts_test.yml has a test for each.
groups:
  - name: intertie-processes
    rules:
      - alert: IntertieProcessDown
        expr: up{job=~"intertie.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}.
          runbook_url: docs/operate/runbooks.md#a-process-is-down

      # The second part finds that all replicas are down, unless this Prometheus scrapes only a region.
      - alert: IntertieNoLeader
        expr: |
          max(intertie_federation_leader) == 0
          or
          (absent(intertie_federation_leader) and on () max_over_time(intertie_federation_leader[1d]))
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No replica of the federation is the leader.
          runbook_url: docs/operate/runbooks.md#the-federation-has-no-leader

      - alert: IntertieStoreUnavailable
        expr: intertie_store_available == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write to its store."
          runbook_url: docs/operate/runbooks.md#store-unavailable

      - alert: IntertieDataDamaged
        expr: intertie_blobs_damaged > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has damaged data that was not repaired."
          runbook_url: docs/operate/runbooks.md#stored-data-is-damaged

      # A series appears with its first event, which increase() alone does not see.
      - alert: IntertieAlarm
        expr: |
          increase(intertie_alarms_total[15m]) > 0
          or
          (intertie_alarms_total unless intertie_alarms_total offset 15m) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} raised the alarm {{ $labels.kind }}."
          runbook_url: docs/operate/runbooks.md#an-alarm-was-raised

      - alert: IntertieReschedulingPaused
        expr: intertie_rescheduling_paused == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The circuit breaker of {{ $labels.instance }} has paused rescheduling.
          runbook_url: docs/operate/runbooks.md#rescheduling-is-paused

      - alert: IntertieInternalErrors
        expr: |
          sum without (code, method) (
            increase(intertie_rpc_handled_total{code="INTERNAL"}[15m]) > 0
            or
            (intertie_rpc_handled_total{code="INTERNAL"} unless intertie_rpc_handled_total{code="INTERNAL"} offset 15m) > 0
          )
        labels: {severity: warning}
        annotations:
          summary: Calls to {{ $labels.instance }} failed because of a bug.
          runbook_url: docs/operate/runbooks.md#calls-fail

      - alert: IntertieCallsRefused
        expr: increase(intertie_rpc_refused_total{reason=~"CERTIFICATE_EXPIRED|CLOCK_SKEW|PERMISSION_DENIED|RATE_LIMITED"}[10m]) > 10
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps refusing calls with {{ $labels.reason }}."
          runbook_url: docs/operate/runbooks.md#calls-fail

  - name: intertie-members
    rules:
      - alert: IntertieRegionUnreachable
        expr: intertie_federation_region_connected == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The region {{ $labels.region }} has no session with the federation.
          runbook_url: docs/operate/runbooks.md#a-region-is-unreachable

      - alert: IntertieFederationUnreachable
        expr: intertie_region_attached == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The region at {{ $labels.instance }} cannot reach the federation.
          runbook_url: docs/operate/runbooks.md#a-region-is-unreachable

      - alert: IntertieLogNotCosigned
        expr: |
          intertie_log_size{stage="sequenced"} offset 15m
          > ignoring (stage)
          (intertie_log_size{stage="cosigned"} or ignoring (stage) 0 * intertie_log_size{stage="sequenced"})
          and ignoring (stage) intertie_region_attached == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Usage records of {{ $labels.instance }} have waited 15 minutes for the federation's signature.
          runbook_url: docs/operate/runbooks.md#log-not-cosigned

      - alert: IntertiePartnerUnreachable
        expr: intertie_partner_attached == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The region at {{ $labels.instance }} cannot reach its partner {{ $labels.partner }}.
          runbook_url: docs/operate/runbooks.md#a-partner-has-a-problem

      - alert: IntertiePartnerLogNotCosigned
        expr: |
          intertie_partner_log_forked == 1
          or (
            intertie_partner_log_size{stage="sequenced"} offset 15m
            > ignoring (stage) intertie_partner_log_size{stage="cosigned"}
            and ignoring (stage) intertie_partner_attached == 1
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The partner {{ $labels.partner }} does not sign the usage records of {{ $labels.instance }}.
          runbook_url: docs/operate/runbooks.md#a-partner-has-a-problem

      - alert: IntertieNodesUnreachable
        expr: intertie_region_unreachable_nodes > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The region at {{ $labels.instance }} cannot reach some of its nodes.
          runbook_url: docs/operate/runbooks.md#a-node-is-unreachable

      - alert: IntertieAgentDetached
        expr: intertie_agent_attached == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The agent at {{ $labels.instance }} cannot reach its region.
          runbook_url: docs/operate/runbooks.md#a-node-is-unreachable

      - alert: IntertieSupervisorRestarted
        expr: intertie_agent_supervisor_starts > intertie_agent_supervisor_starts offset 15m and intertie_agent_supervisor_starts > 1
        labels: {severity: warning}
        annotations:
          summary: The supervisor at {{ $labels.instance }} died, and its tasks with it.
          runbook_url: docs/operate/runbooks.md#a-supervisor-died

      - alert: IntertieHardwareQuarantined
        expr: intertie_region_unhealthy{state="QUARANTINED"} > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: A {{ $labels.kind }} of the region at {{ $labels.instance }} is quarantined.
          runbook_url: docs/operate/runbooks.md#a-node-is-quarantined

  - name: intertie-work
    rules:
      - alert: IntertieTasksFailing
        expr: |
          sum by (instance) (increase(intertie_federation_tasks_ended_total{failure_class=~"HARDWARE|COMMUNICATION|IO|HANG|UNKNOWN"}[30m])) > 5
          > 0.1 * sum by (instance) (increase(intertie_federation_tasks_ended_total[30m]))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: More than 10% of tasks fail for reasons other than their own program.
          runbook_url: docs/operate/runbooks.md#tasks-fail-or-are-held

      - alert: IntertieTasksHeld
        expr: intertie_federation_tasks{state="HELD"} > 0
        for: 30m
        labels: {severity: info}
        annotations:
          summary: Held tasks are waiting for a person.
          runbook_url: docs/operate/runbooks.md#tasks-fail-or-are-held

      - alert: IntertieRunsLost
        expr: sum without (origin, outcome) (increase(intertie_region_runs_ended_total{outcome="LOST"}[30m])) > 5
        labels: {severity: warning}
        annotations:
          summary: The region at {{ $labels.instance }} keeps losing runs.
          runbook_url: docs/operate/runbooks.md#a-node-is-unreachable

      - alert: IntertieQueueWaitLong
        expr: intertie_region_oldest_queued_seconds > 4 * 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A run has been queued at {{ $labels.instance }} for more than 4 hours.
          runbook_url: docs/operate/runbooks.md#runs-wait-too-long

      - alert: IntertieDevicesFragmented
        expr: |
          (intertie_region_fragmented_devices >= 4) > 0.5 * intertie_region_free_devices
          and ignoring (model, state) intertie_region_runs{state="queued"} > 0
        for: 30m
        labels: {severity: info}
        annotations:
          summary: Runs wait at {{ $labels.instance }}, but most free {{ $labels.model }} devices are unusable for them.
          runbook_url: docs/operate/runbooks.md#runs-wait-too-long

      - alert: IntertieReclaimLate
        expr: |
          intertie_region_overdue_reclaims > 0
          or
          sum without (result) (increase(intertie_region_reclaim_seconds_count{result="late"}[15m])) > 0
        labels: {severity: critical}
        annotations:
          summary: Guests at {{ $labels.instance }} did not leave by the deadline of a reclaim.
          runbook_url: docs/operate/runbooks.md#a-reclaim-is-late

      - alert: IntertieProviderFailing
        expr: intertie_provider_healthy == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The provider {{ $labels.provider }} at {{ $labels.instance }} cannot start pilots.
          runbook_url: docs/operate/runbooks.md#pilots-do-not-start

  - name: intertie-spending
    rules:
      - alert: IntertieBudgetNearlySpent
        expr: intertie_project_spent > 0.9 * intertie_project_budget
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The project {{ $labels.project }} has spent more than 90% of its monthly budget.
          runbook_url: docs/operate/runbooks.md#money-runs-out

      - alert: IntertieBalanceLow
        expr: intertie_account_balance_low == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The prepaid account {{ $labels.account }} is running out of {{ $labels.unit }}.
          runbook_url: docs/operate/runbooks.md#money-runs-out

  - name: intertie-expiry
    rules:
      # Renewal is due while a third of the lifetime is left. Lifetimes differ by role.
      - alert: IntertieCertificateNotRenewed
        expr: |
          intertie_certificate_not_after_seconds - time()
          < (intertie_certificate_not_after_seconds - intertie_certificate_not_before_seconds) / 4
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The certificate of {{ $labels.instance }} is not being renewed.
          runbook_url: docs/operate/runbooks.md#certificate-expired

      # One alert for all processes, because they share their CAs.
      - alert: IntertieBackupFailing
        expr: intertie_backup_failing == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The scheduled backups of {{ $labels.instance }} fail.
          runbook_url: docs/operate/runbooks.md#no-recent-backup

      - alert: IntertieCaExpiresSoon
        expr: min by (ca) (intertie_ca_not_after_seconds) - time() < 90 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A CA ({{ $labels.ca }}) expires within 90 days.
          runbook_url: docs/operate/runbooks.md#a-ca-or-a-credential-expires

      - alert: IntertieCredentialExpiresSoon
        expr: intertie_credential_not_after_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The secret {{ $labels.credential }} of {{ $labels.subject }} expires within 14 days, or has expired.
          runbook_url: docs/operate/runbooks.md#a-ca-or-a-credential-expires

      - alert: IntertiePackageExpiresSoon
        expr: intertie_account_package_not_after_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: info}
        annotations:
          summary: A package of {{ $labels.account }} with unused {{ $labels.unit }} expires within 14 days.
          runbook_url: docs/operate/runbooks.md#money-runs-out
