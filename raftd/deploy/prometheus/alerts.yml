# Alert rules for raftd, for rule_files in prometheus.yml. Each says which command helps.
# The job_name that scrapes the nodes must begin with raftd.
# runbook_url names a section of `man raftd-troubleshooting`, as it is installed in /opt/raftd. If
# you serve the manual (`make html`), replace the part before the # by that page's URL.
groups:
  - name: raftd
    rules:
      - alert: RaftdServesNothing
        # log_incomplete counts only while it prevents an election.
        expr: >-
          raftd_health_reason{cause=~"no_quorum|no_leader|commit_stalled|first_start"} > 0
          or (
            raftd_health_reason{cause="log_incomplete"} > 0
            and on (job, instance) raftd_health{state="unhealthy"} == 1
            unless on (job, instance) raftd_health_reason{cause=~"catching_up|outvoted"} > 0
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no leader that commits entries"
          description: "On that host: raftctl doctor. It names the nodes to start, or how to recover."
          runbook_url: "file:///opt/raftd/share/doc/raftd/raftd-troubleshooting.7.md#no-leader"
      - alert: RaftdRefusesWrites
        expr: raftd_health_reason{cause="writes_refused"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The cluster of {{ $labels.instance }} refuses writes: its disks are full"
          description: "raftctl health names the limit that was reached. Deletes are still accepted."
          runbook_url: "file:///opt/raftd/share/doc/raftd/raftd-troubleshooting.7.md#a-disk-is-full"
      - alert: RaftdDataDiffers
        expr: raftd_health_reason{cause="data_differs"} > 0
        labels: {severity: critical}
        annotations:
          summary: "The data of a member differs from that of {{ $labels.instance }}"
          description: "raftctl verify says whether a majority outvotes it. Replace and delete nothing yet."
          runbook_url: "file:///opt/raftd/share/doc/raftd/raftd-troubleshooting.7.md#data-differs"
      - alert: RaftdOutvoted
        expr: raftd_health_reason{cause="outvoted"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} serves nothing: its data differs from the majority's"
          description: "Find the cause; then, on that host: raftctl repair. See raftctl-repair(1)."
          runbook_url: "file:///opt/raftd/share/doc/raftd/raftd-troubleshooting.7.md#data-differs"
      - alert: RaftdCodeMissing
        # A rolling upgrade of the program causes it too, but not for long.
        expr: raftd_health_reason{cause="code_missing"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The cluster of {{ $labels.instance }} refuses calls: a member lacks their code"
          description: "raftctl health names the member, and the object, method or schema."
          runbook_url: "file:///opt/raftd/share/doc/raftd/raftd-troubleshooting.7.md#a-member-lacks-code"
      - alert: RaftdNodeDown
        expr: up{job=~"raftd.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "On that host: raftctl doctor. It says why raftd stopped."
          runbook_url: "file:///opt/raftd/share/doc/raftd/raftd-troubleshooting.7.md#a-node-is-down"
      - alert: RaftdMemberUnreachable
        # Service discovery drops the target of a deleted machine, so RaftdNodeDown misses it.
        # Without a spare voter, RaftdToleratesNoFailure fires instead.
        expr: >-
          raftd_health_reason{cause="member_unreachable"} > 0
          unless on (job, instance)
          (raftd_failure_tolerance == 0 and on (job, instance) raftd_members{role="voter"} > 1)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not reach a member of its cluster"
          description: "raftctl health says which one, and what to do."
          runbook_url: "file:///opt/raftd/share/doc/raftd/raftd-troubleshooting.7.md#a-node-is-down"
      - alert: RaftdToleratesNoFailure
        # A node that does not serve reports 0, whatever its cluster tolerates; the others know.
        expr: >-
          raftd_failure_tolerance == 0
          and on (job, instance) raftd_members{role="voter"} > 1
          unless on (job, instance)
          raftd_health_reason{cause=~"removed|left_out|joining|catching_up|outvoted"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The next failure of a voter stops the cluster of {{ $labels.instance }}"
          description: "raftctl health says which node is missing or lags, and what to do."
          runbook_url: "file:///opt/raftd/share/doc/raftd/raftd-troubleshooting.7.md#no-failure-is-tolerated"
      - alert: RaftdMemberLags
        expr: raftd_health_reason{cause=~"catching_up|link_down"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not keep up, or two voters do not reach each other"
          description: "raftctl health says which; raftctl progress shows whether it is catching up."
          runbook_url: "file:///opt/raftd/share/doc/raftd/raftd-troubleshooting.7.md#a-member-lags"
      - alert: RaftdMemberFull
        expr: raftd_health_reason{cause="member_full"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A member of the cluster of {{ $labels.instance }} has no free space for writes"
          description: "raftctl health says which one, and which limit it has reached."
          runbook_url: "file:///opt/raftd/share/doc/raftd/raftd-troubleshooting.7.md#a-disk-is-full"
      - alert: RaftdStateNearLimit
        # Each backup makes a snapshot, and so renews this metric.
        expr: raftd_snapshot_bytes > 48 * 2^30
        labels: {severity: warning}
        annotations:
          summary: "The state of {{ $labels.instance }} nears 64 GiB, above which no member can be added"
          description: "Delete keys or keep less history. raftctl snapshot create on that host measures it again."
          runbook_url: "file:///opt/raftd/share/doc/raftd/raftd-troubleshooting.7.md#the-state-is-too-large"
      - alert: RaftdCertificateEnds
        expr: raftd_tls_renewal_due > 0
        labels: {severity: warning}
        annotations:
          summary: "A certificate or revocation list of {{ $labels.instance }} is due for renewal"
          description: "raftctl doctor names the command that renews it. No restart is needed."
          runbook_url: "file:///opt/raftd/share/doc/raftd/raftd-troubleshooting.7.md#a-certificate-expires"
      - alert: RaftdClockDiffers
        expr: abs(raftd_peer_clock_ahead_seconds) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clocks of {{ $labels.instance }} and node {{ $labels.peer }} differ"
          description: "raftctl doctor shows the time on each member. Run NTP."
          runbook_url: "file:///opt/raftd/share/doc/raftd/raftd-troubleshooting.7.md#clocks-differ"
      - alert: RaftdSlowDisk
        expr: histogram_quantile(0.99, rate(raftd_fsync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Writes of {{ $labels.instance }} wait for its disk for more than 0.1 s"
          description: "raftctl top shows the disks of all members. Use a local SSD."
          runbook_url: "file:///opt/raftd/share/doc/raftd/raftd-troubleshooting.7.md#requests-are-slow"
      - alert: RaftdChangeUnfinished
        expr: raftd_joint == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A membership change of the cluster of {{ $labels.instance }} is not finished"
          description: "raftctl member status says which node is missing, and whether to finalize or abort."
          runbook_url: "file:///opt/raftd/share/doc/raftd/raftd-troubleshooting.7.md#a-membership-change-does-not-end"
      - alert: RaftdNotAMember
        expr: raftd_health_reason{cause=~"removed|left_out|joining"} > 0
        for: 20m
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} runs, and is not a member of its cluster"
          description: "raftctl health on that host says whether to add it or to stop it."
          runbook_url: "file:///opt/raftd/share/doc/raftd/raftd-troubleshooting.7.md#a-node-is-not-a-member"
      - alert: RaftdDamagedFrames
        expr: increase(raftd_damaged_frames_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "The network changes bytes between {{ $labels.instance }} and another member"
          description: "raftctl events names the member. No data is wrong; check the hardware between them."
          runbook_url: "file:///opt/raftd/share/doc/raftd/raftd-troubleshooting.7.md#the-network-damages-frames"
      - alert: RaftdSettingsInvalid
        expr: raftd_settings_invalid == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} would not start again with its settings"
          description: "Do not restart it. raftctl doctor names the mistake; correct it, then raftctl reload."
          runbook_url: "file:///opt/raftd/share/doc/raftd/raftd-troubleshooting.7.md#a-node-would-not-start-again"
