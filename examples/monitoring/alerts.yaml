# Rules for Prometheus about clusters of DPR. Each cluster is a job of its own, with nothing but DPR in it.
#
# Daemons that restart in turn alert nobody, nor does a host that is drained, or stopped for less than five minutes.
#
#   critical   clients are turned away, or soon may be
#   warning    the cluster copes, and somebody should look today
#   info       worth knowing
groups:
  - name: dpr
    rules:
      # -- published addresses

      - alert: DprAddressUnannounced
        # One host that is cut off may believe so; all of them do not.
        expr: min by (job) (dpr_published_addresses{role="unannounced"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#events'
          summary: '{{ $labels.job }}: published addresses that nobody announces: {{ $value }}'
          description: >-
            Clients of these addresses reach no host. `dpr status` on any host of {{ $labels.job }} names them, and
            `dpr events --cluster` says why nobody has taken them over: docs/troubleshooting.md#events.

      - alert: DprAddressAnnouncedTwice
        expr: >-
          sum by (job) (dpr_published_addresses{role="announced"})
          > max by (job) (dpr_published_addresses{role="accepted"}) - max by (job) (dpr_published_addresses{role="anycast"})
        for: 2m
        labels: { severity: critical }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-peers'
          summary: '{{ $labels.job }}: two hosts announce one published address'
          description: >-
            The cluster is split, and each side goes on by itself. `dpr peers` shows on every host which members it takes
            for dead: docs/troubleshooting.md#reading-dpr-peers. Mend the network between the two sides.

      - alert: DprAddressConflict
        expr: >-
          rate(dpr_engine_events_total{event="arpConflicts"}[5m])
          * on (job, instance) group_left (name) dpr_build_info > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-status'
          summary: '{{ $labels.name }}: another machine claims an address that this host announces'
          description: >-
            Some clients reach that machine instead. `dpr status` on {{ $labels.name }} names the address and the MAC of the
            other one.

      # -- hosts and members

      - alert: DprDaemonSilent
        # Also when all of them are silent.
        expr: up == 0 and on (job) present_over_time(dpr_build_info[1d])
        for: 5m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#log-events'
          summary: '{{ $labels.instance }}: the daemon does not answer Prometheus'
          description: >-
            It has ended, hangs or cannot be reached. On {{ $labels.instance }}, `systemctl status dpr` and `journalctl -u
            dpr` say which: docs/troubleshooting.md#log-events. If it was stopped on purpose, silence this or take it out of
            the targets.

      - alert: DprMemberDead
        expr: max by (job) (dpr_members{status="dead"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-peers'
          summary: '{{ $labels.job }}: dead members: {{ $value }}'
          description: >-
            The others have taken over their addresses. `dpr peers` on any host of {{ $labels.job }} names them:
            docs/troubleshooting.md#reading-dpr-peers. If one will not come back, `dpr peers forget` ends this.

      - alert: DprHostCutOff
        # Of two halves, both.
        expr: >-
          (2 * dpr_members{status="alive"} <= on (job) group_left () count by (job) (dpr_build_info))
          * on (job, instance) group_left (name) dpr_build_info
        for: 2m
        labels: { severity: critical }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-peers'
          summary: '{{ $labels.name }}: it is cut off from other members that live'
          description: >-
            Gossip between {{ $labels.name }} and the others does not pass: a firewall, the network or another cluster key.
            `dpr doctor` and `dpr peers` on {{ $labels.name }} say more: docs/troubleshooting.md#reading-dpr-peers.

      - alert: DprBackendEjected
        # One alert for each backend node and service, however many entry nodes have ejected it. An ejection expires while no
        # traffic is redirected, so short gaps are bridged.
        expr: count by (job, backend, service, family, stage) (count_over_time(dpr_backend_ejected[2m]))
        for: 5m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#a-node-is-ejected'
          summary: '{{ $labels.backend }}: ejected for {{ $labels.service }} ({{ $labels.family }}): {{ $labels.stage }}'
          description: >-
            Connections to {{ $labels.backend }} fail, so other nodes serve them. `dpr status --cluster` says what to check:
            docs/troubleshooting.md#a-node-is-ejected.

      - alert: DprRestartsAgain
        expr: changes(dpr_start_time_seconds[1h]) * on (job, instance) group_left (name) dpr_build_info > 3
        for: 1m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#log-events'
          summary: '{{ $labels.name }}: the daemon starts again and again'
          description: >-
            `journalctl -u dpr` on {{ $labels.name }} has a line of level `fatal` before each end:
            docs/troubleshooting.md#log-events.

      - alert: DprHostStarved
        # Once may be a restart, its own or another one's.
        expr: >-
          increase(dpr_gossip_events_total{event=~"stalls|refutations"}[5m])
          * on (job, instance) group_left (name) dpr_build_info > 3
        for: 10m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#events'
          summary: '{{ $labels.name }}: the daemon stands still again and again, or others think so'
          description: >-
            The host has too little processor time for it, is suspended, or loses packets. `dpr events` on
            {{ $labels.name }} has `unsure` for each time: docs/troubleshooting.md#events. Look at its load, and at its
            hypervisor.

      - alert: DprSteeringOpen
        expr: (dpr_steering == 0) + on (job, instance) group_left (name) dpr_build_info
        for: 2m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-status'
          summary: '{{ $labels.name }}: connections are not balanced, since they do not pass the engine'
          description: >-
            The host serves all that reaches it by itself: its daemon does not get to the end of its start, or of its stop.
            `dpr status` and `journalctl -u dpr` on {{ $labels.name }} say why: docs/troubleshooting.md#reading-dpr-status.

      # -- servers and load

      - alert: DprServiceDown
        expr: max by (job, service) (dpr_service_health{health="healthy"}) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-status'
          summary: '{{ $labels.job }}: no host has a healthy server for {{ $labels.service }}'
          description: >-
            `dpr status` on any host of {{ $labels.job }} says what the check found: docs/troubleshooting.md#reading-dpr-status.
            If the servers are well, the check is wrong.

      - alert: DprServerIll
        expr: >-
          (dpr_service_health{health="healthy"} == 0 unless on (job, instance) dpr_draining == 1)
          + on (job, instance) group_left (name) dpr_build_info
        for: 2m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-status'
          summary: '{{ $labels.name }}: the server for {{ $labels.service }} is ill'
          description: >-
            Other hosts serve its new connections. `dpr status` on {{ $labels.name }} says what the check found:
            docs/troubleshooting.md#reading-dpr-status.

      - alert: DprClusterFull
        # Nodes with load source requests are left out: their load 1.0 is only a display scale.
        expr: avg by (job) (dpr_cluster_load_ratio unless on (job, instance) dpr_learned_capacity_ratio) > 0.9
        for: 15m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/guide.md#what-load-is'
          summary: '{{ $labels.job }}: the hosts are {{ $value | humanizePercentage }} full on average'
          description: >-
            There is no less busy host left to pass connections to. Add hosts to {{ $labels.job }}, or correct `load` in the
            configuration: docs/guide.md#what-load-is.

      - alert: DprAdmissionRefusing
        # The window is shorter than `for`, so a single burst does not alert.
        expr: sum by (job) (rate(dpr_packets_dropped_total{reason="admission"}[2m])) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/guide.md#what-load-is'
          summary: '{{ $labels.job }}: admission control refuses {{ $value | humanize }} connections per second'
          description: >-
            Every node responds more slowly than `load.refuseAboveMs`. `dpr top` on any node of {{ $labels.job }} shows the
            response times. Add nodes, find out why the servers are slow, or raise the limit: docs/guide.md#what-load-is.

      - alert: DprLoadUneven
        # With policy local each host keeps what reaches it. With load source requests the thresholds have no meaning.
        expr: >-
          ((dpr_load_ratio > 0.7) - on (job, instance) dpr_cluster_load_ratio > 0.3 unless on (job, instance) dpr_draining == 1
          unless on (job, instance) dpr_learned_capacity_ratio)
          * on (job, instance) group_left (name) dpr_build_info{policy!="local"}
        for: 30m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-peers'
          summary: '{{ $labels.name }}: its load is {{ $value | humanizePercentage }} of a full host above the average'
          description: >-
            It finds nobody to pass connections to, or old ones are many and last long. `dpr peers` on {{ $labels.name }}
            shows who gets new flows, and why others do not: docs/troubleshooting.md#reading-dpr-peers.

      - alert: DprLoadsUnknown
        expr: min by (job) (dpr_report_age_seconds{of="oldest"}) > 5
        for: 5m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-peers'
          summary: '{{ $labels.job }}: a living member has not reported its load for {{ $value | humanizeDuration }}'
          description: >-
            It gets connections by its capacity alone. `dpr peers` on any host of {{ $labels.job }} shows who it is, under
            REPORT: docs/troubleshooting.md#reading-dpr-peers.

      # -- packets

      - alert: DprPathClosed
        # Where one host is the reason, all others have a closed way as well: those with most of them are named.
        expr: >-
          ((dpr_path_peers{way="closed"} > 0) == on (job) group_left () max by (job) (dpr_path_peers{way="closed"}))
          * on (job, instance) group_left (name) dpr_build_info
        for: 2m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-status'
          summary: '{{ $labels.name }}: living members that packets do not reach from here: {{ $value }}'
          description: >-
            They get no new connections from there. `dpr status` on {{ $labels.name }} says who, and which way was tried:
            docs/troubleshooting.md#reading-dpr-status. What has to pass: docs/network.md.

      - alert: DprPacketsLost
        expr: >-
          sum by (job, instance) (rate(dpr_packets_dropped_total{
          reason=~"overload|device-queue-full|send-queue-full|send-failed|local-write-failed"}[5m]))
          / on (job, instance) rate(dpr_packets_in_total[5m])
          * on (job, instance) group_left (name) dpr_build_info > 0.01
        for: 10m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/guide.md#floods'
          summary: '{{ $labels.name }}: {{ $value | humanizePercentage }} of the packets are lost'
          description: >-
            The host cannot keep up, or there is a flood: docs/guide.md#floods. `dpr status` on {{ $labels.name }} counts them
            by reason: docs/reference/metrics.md#drop-reasons.

      - alert: DprFlowTableFull
        expr: >-
          (dpr_engine_limit_used{of=~"flow_entries|unproven_entries"} / dpr_engine_limit_max)
          * on (job, instance) group_left (name) dpr_build_info > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/guide.md#floods'
          summary: '{{ $labels.name }}: the flow table is {{ $value | humanizePercentage }} full ({{ $labels.of }})'
          description: >-
            When it is full, new connections are no longer balanced. Either there is a flood, docs/guide.md#floods, or
            `datapath.flowTableEntries` is too small. `dpr status` on {{ $labels.name }} shows what gave way, under event.

      # -- configuration

      - alert: DprHostWarns
        expr: dpr_warnings{about="host"} * on (job, instance) group_left (name) dpr_build_info > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-status'
          summary: '{{ $labels.name }}: warnings about this host: {{ $value }}'
          description: >-
            Such as a full disk, an interface that is down, or a hook that fails. `dpr status` on {{ $labels.name }} says what
            to do: docs/troubleshooting.md#reading-dpr-status.

      - alert: DprClusterWarns
        expr: max by (job) (dpr_warnings{about="cluster"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-status'
          summary: '{{ $labels.job }}: warnings about the cluster: {{ $value }}'
          description: >-
            Such as an address that is refused or published twice. `dpr status` on any host of {{ $labels.job }} has them:
            docs/troubleshooting.md#reading-dpr-status.

      - alert: DprMembersDiffer
        # An update of all hosts is over by then.
        expr: max by (job) (dpr_warnings{about="differences"}) > 0
        for: 6h
        labels: { severity: info }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-status'
          summary: '{{ $labels.job }}: members have different versions, services or settings'
          description: >-
            `dpr status` on any host of {{ $labels.job }} names them, with both values:
            docs/troubleshooting.md#reading-dpr-status.

      - alert: DprStranger
        # A scan of ports, or a member that was too busy to greet, does not go on.
        expr: increase(dpr_strangers_total[1h]) * on (job, instance) group_left (name) dpr_build_info > 10
        for: 1m
        labels: { severity: info }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#events'
          summary: '{{ $labels.name }}: somebody knocks again and again without the cluster key'
          description: >-
            A host with another key, or one that has no business there. `dpr events` on {{ $labels.name }} has the addresses,
            as `stranger`: docs/troubleshooting.md#events.
