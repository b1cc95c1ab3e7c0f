{{- include "quorate.profile" . -}}
{{- if not .Values.joins }}
{{- $components := eq .Values.mode "sentinel" | ternary (list "server" "sentinel") (list "server") }}
{{- if include "quorate.hasRouter" . }}
{{- $components = append $components "router" }}
{{- end }}
{{- range $components }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: "{{ $.Release.Name }}{{ if ne . "server" }}-{{ . }}{{ end }}"
  labels: {{- include "quorate.labels" (dict "root" $ "component" .) | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "quorate.selector" (dict "root" $ "component" .) | nindent 6 }}
---
{{- end }}
{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ quote .Release.Name }}
  labels: {{- include "quorate.labels" (dict "root" .) | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "quorate.selector" (dict "root" .) | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "quorate.selector" (dict "root" .) | nindent 14 }}
    - from: {{- toYaml .Values.networkPolicy.clients | nindent 8 }}
      ports: [{ port: 6379 }, { port: 6400 }, { port: 26379 }]
    {{- with .Values.networkPolicy.links }}
    - from: {{- toYaml . | nindent 8 }}
      ports: [{ port: 7400 }]
    {{- end }}
    # Metrics and probes contain no data, so Prometheus may read them from any namespace.
    - ports: [{ port: 9121 }]
{{- end }}
{{- end }}
