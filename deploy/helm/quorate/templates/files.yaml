{{- include "quorate.profile" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-settings
  labels: {{- include "quorate.labels" (dict "root" .) | nindent 4 }}
data:
  server.conf: | {{- include "quorate.serverConf" . | nindent 4 }}
  {{- if eq .Values.mode "sentinel" }}
  sentinel.conf: | {{- include "quorate.sentinelConf" . | nindent 4 }}
  {{- end }}
  {{- if include "quorate.hasRouter" . }}
  haproxy.cfg: | {{- .Files.Get "files/haproxy.cfg" | trim | nindent 4 }}
  {{- end }}
{{- if include "quorate.hasOldPods" . }}
---
# The files of the chart 0.1.0. The first upgrade after the end of its pods removes them.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ quote .Release.Name }}
  labels: {{- include "quorate.labels" (dict "root" .) | nindent 4 }}
data: {{- (lookup "v1" "ConfigMap" .Release.Namespace .Release.Name).data | toYaml | nindent 2 }}
{{- end }}
