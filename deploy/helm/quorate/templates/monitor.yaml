{{- include "quorate.profile" . -}}
{{- if and .Values.serviceMonitor.enabled (not .Values.joins) }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ quote .Release.Name }}
  labels:
    {{- include "quorate.labels" (dict "root" .) | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels: {{- include "quorate.selector" (dict "root" .) | nindent 6 }}
  # The alert rules know our targets by this label, also those that have never answered.
  targetLabels: [app.kubernetes.io/name]
  endpoints:
    - { port: metrics, interval: {{ .Values.serviceMonitor.interval }} }
{{- end }}
