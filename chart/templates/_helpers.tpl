{{- define "dpr.selector" -}}
app.kubernetes.io/name: dpr
app.kubernetes.io/instance: {{ quote .Release.Name }}
{{- end -}}

{{/* Every resource has the name of the release. */}}
{{- define "dpr.clusterMetadata" -}}
name: {{ quote .Release.Name }}
labels:
  {{- include "dpr.selector" . | nindent 2 }}
{{- end -}}

{{- define "dpr.metadata" -}}
{{ include "dpr.clusterMetadata" . }}
namespace: {{ quote .Release.Namespace }}
{{- end -}}

{{/*
The daemon's config.yaml. The node's name and address come from the environment. The load source is cpu, because kube-proxy
may send a connection to a pod on any node, and because the weights of pods yield only to a node's saturation.
*/}}
{{- define "dpr.config" -}}
{{- $pool := include "dpr.pool" . | fromJsonArray -}}
{{- $kubernetes := pick .Values "loadBalancerClass" "includeUnclassed" "includeExcludedNodes" "nodeAddressType" "reservedPorts" "probePort" -}}
{{- $config := dict
  "clusterKeyFile" "/var/lib/dpr/cluster.key"
  "publishedRanges" $pool
  "gossip" (dict "mdns" false)
  "load" (dict "source" "cpu")
  "exits" (dict "restartLeaseMs" 120000 "drainTimeoutMs" 5000)
  "kubernetes" (set $kubernetes "resourceName" .Release.Name)
-}}
{{- if .Values.pools -}}
  {{- include "dpr.checkPools" .Values.pools -}}
  {{- $_ := set $kubernetes "pools" .Values.pools -}}
{{- else if not $pool -}}
  {{- $_ := set $config "publishNodeAddress" true -}}
{{- end -}}
{{- with .Values.encryption -}}
  {{- $_ := set $config "encryption" . -}}
{{- end -}}
{{- with .Values.metrics -}}
  {{- if .enabled -}}
    {{- $format := contains ":" .address | ternary "[%s]:%d" "%s:%d" -}}
    {{- $_ := set $config "metrics" (dict "listen" (printf $format .address (int .port))) -}}
  {{- end -}}
{{- end -}}
{{- mergeOverwrite $config (.Values.config | default dict) | toYaml -}}
{{- end -}}
