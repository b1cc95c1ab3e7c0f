{{- include "quorate.profile" . -}}
{{- $link := .Values.link | default dict }}
{{- if and $link.enabled (not .Values.joins) }}
{{- if eq (empty $link.peer) (empty $link.from) }}
{{- fail "a link needs one other side; set either link.peer or link.from" }}
{{- else if not $link.secret }}
{{- fail "a link needs a Secret with the key QUORATE_LINK_SECRET; name it in link.secret" }}
{{- else if and $link.peer .Values.networkPolicy.enabled (not .Values.networkPolicy.links) }}
{{- fail "the other site could not reach this link; name it in networkPolicy.links" }}
{{- end }}
{{- $command := list "quorate" "link" "serve" (include "quorate.seeds" .) "--listen" "[::]:7400" }}
{{- $command = concat $command (list (empty $link.peer | ternary "--from" "--peer") (or $link.peer $link.from)) }}
{{- if $link.standby }}
{{- $command = append $command "--standby" }}
{{- end }}
{{- $certificate := $link.tlsSecret | default .Values.tls.secret }}
{{- if $certificate }}
{{- range $option, $file := dict "--link-cert" "tls.crt" "--link-key" "tls.key" "--link-cacert" "ca.crt" }}
{{- $command = concat $command (list $option (print "/etc/quorate-link/" $file)) }}
{{- end }}
{{- end }}
{{- $pod := dict "root" . "component" "link" "command" $command "certificate" $certificate }}
{{- $type := dig "service" "type" "ClusterIP" $link }}
{{ include "quorate.journal" $pod }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-link
  labels: {{- include "quorate.labels" $pod | nindent 4 }}
  annotations: {{ dig "service" "annotations" dict $link | toJson }}
spec:
  type: {{ $type }}
  {{- if ne $type "ClusterIP" }}
  # The network policy must see the address of the other site.
  externalTrafficPolicy: Local
  {{- end }}
  selector: {{- include "quorate.podLabels" $pod | nindent 4 }}
  ports:
    - { name: link, port: 7400 }
{{- end }}
