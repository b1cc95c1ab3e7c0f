{{- $isCluster := eq .Values.mode "cluster" }}
{{- if and .Values.durable (or (lt (int .Values.replicas) 2) (and $isCluster (lt (int .Values.cluster.replicas) 1))) }}
{{- fail "durable needs a replica for each primary: raise replicas, and cluster.replicas in a cluster" }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "quorate.labels" (dict "root" .) | nindent 4 }}
data:
  server.conf: |
    {{- include "quorate.listen" (dict "root" . "port" 6379) | nindent 4 }}
    {{- if and $isCluster .Values.tls.secret }}
    tls-cluster yes
    # Clients compare the names of nodes with their certificates.
    cluster-preferred-endpoint-type hostname
    {{- end }}
    dir /data
    {{- if .Values.persistence.enabled }}
    appendonly yes
    {{- else }}
    save ""
    {{- end }}
    {{- if .Values.durable }}
    sync-replication yes
    {{- if .Values.persistence.enabled }}
    appendfsync always
    {{- end }}
    {{- end }}
    {{- with .Values.config }}
    {{- trim . | nindent 4 }}
    {{- end }}
  {{- if $isCluster }}
  cluster.sh: | {{- .Files.Get "files/cluster.sh" | trim | nindent 4 }}
  {{- else }}
  server.sh: | {{- .Files.Get "files/server.sh" | trim | nindent 4 }}
  {{- end }}
  {{- if eq .Values.mode "sentinel" }}
  sentinel.conf: | {{- include "quorate.listen" (dict "root" . "port" 26379) | nindent 4 }}
  sentinel.sh: | {{- .Files.Get "files/sentinel.sh" | trim | nindent 4 }}
  haproxy.cfg: | {{- .Files.Get "files/haproxy.cfg" | trim | nindent 4 }}
  {{- end }}
