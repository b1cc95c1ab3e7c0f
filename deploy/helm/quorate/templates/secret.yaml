{{- include "quorate.profile" . -}}
{{- if not (or .Values.auth.secret .Values.joins) }}
{{- $old := (lookup "v1" "Secret" .Release.Namespace .Release.Name).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ quote .Release.Name }}
  labels: {{- include "quorate.labels" (dict "root" .) | nindent 4 }}
data:
  {{- range list "password" "cluster-secret" "dashboard-token" }}
  {{ . }}: {{ index $old . | default (randAlphaNum 32 | b64enc) }}
  {{- end }}
{{- end }}
