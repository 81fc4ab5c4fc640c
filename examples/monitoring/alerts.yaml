# Prometheus alert rules for DPR. Use one scrape job per cluster, and put only DPR targets in that job.
#
# No alert fires for a rolling restart, a switchover, a drained node, or a node that is stopped for less than five minutes.
#
#   critical   client connections are failing or are about to fail
#   warning    the cluster is still serving; investigate today
#   info       no immediate action is needed
groups:
  - name: dpr
    rules:
      # -- VIPs

      - alert: DprAddressUnannounced
        # Uses the minimum, because a single partitioned node may wrongly report a VIP as unannounced.
        # Subtracts the floating IPs that a node serves without an owner, as it does while the provider's API is down.
        expr: >-
          (min by (job) (dpr_published_addresses{role="unannounced"})
          - count by (job) (max by (job, address) (dpr_floating_ip{role="receiver"}) == 1
          unless on (job, address) dpr_floating_ip{role="owner"} == 1)
          or min by (job) (dpr_published_addresses{role="unannounced"})) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#events'
          summary: '{{ $labels.job }}: VIPs without an owner: {{ $value }}'
          description: >-
            No known node announces these VIPs. Do not add them by hand, because an isolated node may still own them.
            Run `dpr status` on any node of {{ $labels.job }} to list them, and
            `dpr events --cluster` to see why failover did not happen. See docs/troubleshooting.md#events.

      - alert: DprAddressAnnouncedTwice
        expr: >-
          sum by (job) (dpr_published_addresses{role="announced"})
          > max by (job) (dpr_published_addresses{role="accepted"}) - max by (job) (dpr_published_addresses{role="anycast"})
        for: 2m
        labels: { severity: critical }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-peers'
          summary: '{{ $labels.job }}: two nodes announce the same VIP (split brain)'
          description: >-
            The cluster is partitioned. Run `dpr peers` on each node to see which peers it considers dead, and repair
            the network between the two sides. See docs/troubleshooting.md#reading-dpr-peers.

      - alert: DprAddressConflict
        expr: >-
          rate(dpr_engine_events_total{event="arpConflicts"}[5m])
          * on (job, instance) group_left (name) dpr_build_info > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-status'
          summary: '{{ $labels.name }}: ARP conflict: another host claims a VIP of this node'
          description: >-
            Some clients reach the conflicting host. Run `dpr status` on {{ $labels.name }} to see the VIP and the
            conflicting MAC address. See docs/troubleshooting.md#reading-dpr-status.

      - alert: DprCriticalCondition
        # The excluded codes have their own alerts, which compare the views of all nodes.
        expr: >-
          max by (job, code) (dpr_conditions{severity="critical", about=~"address|service",
          code!~"address-unannounced|service-down|split-brain"}) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-status'
          summary: '{{ $labels.job }}: {{ $labels.code }}'
          description: >-
            Clients of an address or service are failing. Run `dpr status --cluster` on any node of {{ $labels.job }} to
            see the cause and the remedy. See docs/troubleshooting.md#reading-dpr-status.

      # -- nodes

      - alert: DprDaemonSilent
        # Also fires when all daemons in the cluster are down.
        expr: up == 0 and on (job) present_over_time(dpr_build_info[1d])
        for: 5m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#log-events'
          summary: '{{ $labels.instance }}: Prometheus cannot scrape the daemon'
          description: >-
            The daemon has exited, is hung or is unreachable. Check `systemctl status dpr` and `journalctl -u dpr` on
            {{ $labels.instance }}. If the node was stopped on purpose, silence this alert or remove the scrape target.
            See docs/troubleshooting.md#log-events.

      - alert: DprMemberDead
        expr: max by (job) (dpr_members{status="dead"}) > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-peers'
          summary: '{{ $labels.job }}: dead nodes: {{ $value }}'
          description: >-
            Run `dpr peers` on any node of {{ $labels.job }} to list the dead nodes. Their floating VIPs fail over, but
            their node IPs do not. A dead node may still serve clients, so use `dpr peers forget` only for a retired
            host. See docs/troubleshooting.md#reading-dpr-peers.

      - alert: DprHostCutOff
        # Fires on nodes that see at most half of the cluster, so on both sides of an even split.
        expr: >-
          (2 * dpr_members{status="alive"} <= on (job) group_left () count by (job) (dpr_build_info))
          * on (job, instance) group_left (name) dpr_build_info
        for: 2m
        labels: { severity: critical }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-peers'
          summary: '{{ $labels.name }}: partitioned from running peers'
          description: >-
            Gossip between {{ $labels.name }} and its peers is failing. Check firewalls, the network and the cluster key
            with `dpr doctor` and `dpr peers` on {{ $labels.name }}. See docs/troubleshooting.md#reading-dpr-peers.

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
            Connections to {{ $labels.backend }} are failing, so other nodes serve its traffic. Run
            `dpr status --cluster` to see what to check. See docs/troubleshooting.md#a-node-is-ejected.

      - alert: DprRestartsAgain
        expr: changes(dpr_start_time_seconds[1h]) * on (job, instance) group_left (name) dpr_build_info > 3
        for: 1m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#log-events'
          summary: '{{ $labels.name }}: the daemon restarts repeatedly'
          description: >-
            Run `journalctl -u dpr` on {{ $labels.name }}, and look for a `fatal` log entry before each exit. See
            docs/troubleshooting.md#log-events.

      - alert: DprHostStarved
        # The threshold ignores single events, which any node's restart can cause.
        expr: >-
          increase(dpr_gossip_events_total{event=~"stalls|refutations"}[5m])
          * on (job, instance) group_left (name) dpr_build_info > 3
        for: 10m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#events'
          summary: '{{ $labels.name }}: the daemon stalls or is suspected repeatedly'
          description: >-
            The host is short of CPU, is being suspended or is losing packets. Check its load and its hypervisor.
            `dpr events` on {{ $labels.name }} shows an `unsure` event for each stall. See
            docs/troubleshooting.md#events.

      - alert: DprSteeringOpen
        expr: (dpr_steering == 0) + on (job, instance) group_left (name) dpr_build_info
        for: 2m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-status'
          summary: '{{ $labels.name }}: traffic bypasses the datapath and is not balanced'
          description: >-
            The daemon is stuck in startup or shutdown, so the node serves all its connections locally. Check
            `dpr status` and `journalctl -u dpr` on {{ $labels.name }}. See docs/troubleshooting.md#reading-dpr-status.

      # -- servers and load

      - alert: DprServiceDown
        # Uses the maximum, because a partitioned node may wrongly report a service as down.
        expr: max by (job, service) (dpr_service_up) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-status'
          summary: '{{ $labels.job }}: no node has a healthy server for {{ $labels.service }}'
          description: >-
            Run `dpr services {{ $labels.service }}` on any node of {{ $labels.job }} to see the affected VIPs and the
            health check results. If the servers are working, correct the health check. A single-primary service has no
            known primary and refuses its clients. The primary may still run without its daemon, so ask every database
            server for its role before you change one.
            On Kubernetes, the Service has no ready pod on an eligible node; silence
            this alert for a Service that is scaled to zero. See docs/troubleshooting.md#reading-dpr-status.

      - alert: DprSplitBrain
        # In a partition each side sees only its own primary, so the nodes' own roles are counted too.
        expr: >-
          max by (job, service) (dpr_service_primaries) > 1
          or sum by (job, service) (dpr_service_role{role="primary"}) > 1
        for: 1m
        labels: { severity: critical }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/monitoring.md#primaries-and-standbys'
          summary: '{{ $labels.job }}: {{ $value }} nodes pass the check of the single-primary service {{ $labels.service }}'
          description: >-
            DPR follows the check and does no fencing, so several servers may accept writes. Run
            `dpr services {{ $labels.service }}` to see the nodes. Find the server with the current data and demote the
            others, or correct the check. See docs/monitoring.md#primaries-and-standbys.

      - alert: DprServerIll
        expr: >-
          (dpr_service_health{health="healthy"} == 0 unless on (job, instance) dpr_draining == 1
          unless on (job, instance, service) dpr_service_role{role=~"standby|backup|idle"})
          + on (job, instance) group_left (name) dpr_build_info
        for: 2m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-status'
          summary: '{{ $labels.name }}: the server for {{ $labels.service }} is unhealthy'
          description: >-
            New connections are redirected to healthy nodes. Run `dpr status` on {{ $labels.name }} to see the health
            check result. See docs/troubleshooting.md#reading-dpr-status.

      - alert: DprClusterFull
        # Nodes with load source requests are left out: their load 1.0 is only a display scale.
        expr: avg by (job) (dpr_cluster_load_ratio unless on (job, instance) dpr_learned_capacity_ratio) > 0.9
        for: 15m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/monitoring.md#overload'
          summary: '{{ $labels.job }}: average load is {{ $value | humanizePercentage }} of capacity'
          description: >-
            The cluster has little spare capacity. Add nodes to {{ $labels.job }}, or correct `load.fullAt` in the
            configuration. See docs/monitoring.md#overload.

      - alert: DprAdmissionRefusing
        # The window is shorter than `for`, so a single burst does not alert.
        expr: sum by (job) (rate(dpr_packets_dropped_total{reason="admission"}[2m])) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/monitoring.md#overload'
          summary: '{{ $labels.job }}: admission control refuses {{ $value | humanize }} connections per second'
          description: >-
            Every node's response time is above `load.refuseAboveMs`. Run `dpr top` on any node of {{ $labels.job }} to
            see the response times. Add nodes, fix the slow servers, or raise the limit. See docs/monitoring.md#overload.

      - alert: DprLoadUneven
        # Skips policy local, which does not balance, and load source requests, whose load is only a display scale.
        # A primary or active node is meant to be busier than its standbys.
        expr: >-
          ((dpr_load_ratio > 0.7) - on (job, instance) dpr_cluster_load_ratio > 0.3 unless on (job, instance) dpr_draining == 1
          unless on (job, instance) dpr_learned_capacity_ratio
          unless on (job, instance) dpr_service_role{role=~"primary|active"})
          * on (job, instance) group_left (name) dpr_build_info{policy!="local"}
        for: 30m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-peers'
          summary: '{{ $labels.name }}: load exceeds the cluster average by {{ $value | humanizePercentage }} of capacity'
          description: >-
            The node has no eligible peer to redirect to, or has many long-lived connections. Run `dpr peers` on
            {{ $labels.name }} to see which peers get new flows. See docs/troubleshooting.md#reading-dpr-peers.

      - alert: DprLoadsUnknown
        expr: min by (job) (dpr_report_age_seconds{of="oldest"}) > 5
        for: 5m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-peers'
          summary: '{{ $labels.job }}: a live node has not reported its load for {{ $value | humanizeDuration }}'
          description: >-
            Without load reports, the node gets connections by its configured capacity alone. Run `dpr peers` on any
            node of {{ $labels.job }}, and check the report ages. See docs/troubleshooting.md#reading-dpr-peers.

      # -- packets

      - alert: DprPathClosed
        # One faulty node causes a failed path on every peer, so only the nodes with the most failed paths alert.
        expr: >-
          ((dpr_path_peers{way="closed"} > 0) == on (job) group_left () max by (job) (dpr_path_peers{way="closed"}))
          * on (job, instance) group_left (name) dpr_build_info
        for: 2m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-status'
          summary: '{{ $labels.name }}: live peers without a working forwarding path: {{ $value }}'
          description: >-
            {{ $labels.name }} redirects no new connections to these peers. Run `dpr status` on that node to see the
            failed paths, and check the ports in docs/network.md. See docs/troubleshooting.md#reading-dpr-status.

      - alert: DprPacketsLost
        expr: >-
          sum by (job, instance) (rate(dpr_packets_dropped_total{
          reason=~"overload|device-queue-full|send-queue-full|send-failed|local-write-failed"}[5m]))
          / on (job, instance) rate(dpr_packets_in_total[5m])
          * on (job, instance) group_left (name) dpr_build_info > 0.01
        for: 10m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/monitoring.md#floods'
          summary: '{{ $labels.name }}: {{ $value | humanizePercentage }} of packets are dropped'
          description: >-
            The node is overloaded or under a flood. `dpr status` on {{ $labels.name }} counts the drops by reason
            (docs/reference/metrics.md#drop-reasons). See docs/monitoring.md#floods.

      - alert: DprFlowTableFull
        expr: >-
          (dpr_engine_limit_used{of=~"protected_entries|unproven_entries"} / dpr_engine_limit_max)
          * on (job, instance) group_left (name) dpr_build_info > 0.9
        for: 5m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/monitoring.md#floods'
          summary: '{{ $labels.name }}: the flow table is {{ $value | humanizePercentage }} full ({{ $labels.of }})'
          description: >-
            When the table is full, new connections are placed without regard to load. Either there is a flood, or
            `datapath.flowTableEntries` is too small. Check the eviction counters in `dpr status` on {{ $labels.name }}.
            See docs/monitoring.md#floods.

      # -- configuration

      - alert: DprHostWarns
        expr: dpr_warnings{about="host"} * on (job, instance) group_left (name) dpr_build_info > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-status'
          summary: '{{ $labels.name }}: node warnings: {{ $value }}'
          description: >-
            Typical causes are a full disk, a down interface or a failing hook. Run `dpr status` on {{ $labels.name }}
            to see the warnings and their fixes. See docs/troubleshooting.md#reading-dpr-status.

      - alert: DprClusterWarns
        expr: max by (job) (dpr_warnings{about="cluster"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-status'
          summary: '{{ $labels.job }}: cluster warnings: {{ $value }}'
          description: >-
            A typical cause is a VIP that is rejected or configured on two nodes. Run `dpr status` on any node of
            {{ $labels.job }} to see the warnings. See docs/troubleshooting.md#reading-dpr-status.

      - alert: DprMembersDiffer
        # The delay of six hours allows a rolling upgrade to finish.
        expr: max by (job) (dpr_warnings{about="differences"}) > 0
        for: 6h
        labels: { severity: info }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#reading-dpr-status'
          summary: '{{ $labels.job }}: nodes have different versions, services or settings'
          description: >-
            Run `dpr status` on any node of {{ $labels.job }} to see the differences. See
            docs/troubleshooting.md#reading-dpr-status.

      - alert: DprStranger
        # The threshold ignores one-off failures, such as a port scan or a busy peer's handshake timeout.
        expr: increase(dpr_strangers_total[1h]) * on (job, instance) group_left (name) dpr_build_info > 10
        for: 1m
        labels: { severity: info }
        annotations:
          runbook_url: '{{ $externalLabels.manual }}/troubleshooting.md#events'
          summary: '{{ $labels.name }}: repeated gossip connections without a valid cluster key'
          description: >-
            A misconfigured node or an unauthorized host keeps connecting. `dpr events` on {{ $labels.name }} shows its
            address in `stranger` events. See docs/troubleshooting.md#events.
