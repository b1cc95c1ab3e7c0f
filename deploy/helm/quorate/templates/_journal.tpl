{{/*
The one pod of a backup or a link, with a volume for its journal. Call it with `root`, `component` and `command`.
`helm upgrade --reuse-values` of an older release lacks the defaults of values.yaml.
*/}}
{{- define "quorate.journal" -}}
{{- $own := get .root.Values .component -}}
{{- $command := concat .command (list "--dir" "/data/journal" "--max-journal" ($own.maxJournal | default "10gb")) -}}
{{- $secrets := dict "secret" $own.secret "link" .certificate -}}
{{- /* The memory of a server holds its largest key. But the buffers of a journal need 256 MiB beside a smaller server, too. */ -}}
{{- $resources := deepCopy (.root.Values.resources | default dict) -}}
{{- $limit := dig "limits" "memory" 0 $resources | include "quorate.bytes" | int64 -}}
{{- if and (gt $limit 0) (lt $limit 268435456) -}}
{{- $_ := set $resources.limits "memory" "256Mi" -}}
{{- end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .root.Release.Name }}-{{ .component }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  serviceName: {{ .root.Release.Name }}-{{ .component }}
  replicas: 1
  # Otherwise an upgrade would not replace a pod that fails because of wrong values.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "quorate.podLabels" . | nindent 6 }}
  template:
    metadata: {{- include "quorate.podMetadata" . | nindent 6 }}
    spec:
      {{- include "quorate.pod" (dict "root" .root "component" .component "user" 999) | nindent 6 }}
      {{- with $own.serviceAccount }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      terminationGracePeriodSeconds: 60
      containers:
        - name: {{ .component }}
          {{- include "quorate.container" (dict "root" .root "image" .root.Values.image) | nindent 10 }}
          command: {{ concat $command (include "quorate.connect" .root | fromJsonArray) ($own.options | default list) | toJson }}
          env: {{- include "quorate.login" .root | nindent 12 }}
          {{- with $own.secret }}
          envFrom: [{ secretRef: { name: {{ quote . }} } }]
          {{- end }}
          {{- if eq .component "link" }}
          ports:
            - { name: link, containerPort: 7400 }
          # Not `link status`: a link that has lost its peer must stay reachable.
          livenessProbe: { tcpSocket: { port: link }, periodSeconds: 10, timeoutSeconds: 5, terminationGracePeriodSeconds: 10 }
          readinessProbe: { tcpSocket: { port: link }, periodSeconds: 2 }
          {{- end }}
          resources: {{- $own.resources | default $resources | toYaml | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: files, mountPath: /etc/quorate }
            {{- range $name, $secret := $secrets }}
            {{- if $secret }}
            - { name: {{ $name }}, mountPath: /etc/quorate-{{ $name }} }
            {{- end }}
            {{- end }}
            {{- if $own.claim }}
            - { name: backup, mountPath: /backup }
            {{- end }}
      volumes:
        {{- include "quorate.files" .root | nindent 8 }}
        {{- range $name, $secret := $secrets }}
        {{- if $secret }}
        - { name: {{ $name }}, projected: { defaultMode: 0440, sources: [{ secret: { name: {{ quote $secret }} } }] } }
        {{- end }}
        {{- end }}
        {{- with $own.claim }}
        - { name: backup, persistentVolumeClaim: { claimName: {{ quote . }} } }
        {{- end }}
  {{- include "quorate.claim" (dict "root" .root "size" ($own.size | default "25Gi")) | nindent 2 }}
{{- end }}
