{{/* The settings that all pods share. Call it with `root`, `component`, and `user`, the ID of the image's user. */}}
{{- define "quorate.pod" -}}
{{- $values := .root.Values -}}
{{- if eq .component "scale" -}}
serviceAccountName: {{ .root.Release.Name }}-scale
{{- else if has .component (list "server" "sentinel") -}}
{{/* `helm uninstall` deletes an account before the pods have ended. So the pods of a second zone use that of the first. */ -}}
serviceAccountName: {{ include "quorate.cluster" .root | quote }}
{{- else -}}
automountServiceAccountToken: false
{{- end }}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- if not $values.assignedUser }}
  runAsUser: {{ .user }}
  runAsGroup: {{ .user }}
  fsGroup: {{ .user }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- with $values.imagePullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- $chosen := merge (dict) $values.nodeSelector }}
{{- with include "quorate.zone" .root }}
{{- $_ := set $chosen "topology.kubernetes.io/zone" . }}
{{- end }}
{{- with $chosen }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $values.tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- /* Both are preferences, so each pod finds a place. Spreading skips a machine that lacks any of its keys, so it is only for zones. */}}
affinity:
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm:
          topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: {{- include "quorate.selector" . | nindent 14 }}
topologySpreadConstraints:
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: {{- include "quorate.selector" . | nindent 8 }}
{{- end }}

{{/* The labels and annotations of a pod. Call it with `root`, `component`, and perhaps `files`, whose change replaces the pod. */}}
{{- define "quorate.podMetadata" -}}
{{- $labels := dict -}}
{{- $annotations := dict -}}
{{- if has .component (list "server" "sentinel") -}}
{{- $annotations = dict "prometheus.io/scrape" "true" "prometheus.io/port" "9121" -}}
{{- end -}}
{{- /* `--set` gives numbers and booleans, but Kubernetes takes only strings. */ -}}
{{- range $name, $value := .root.Values.podLabels -}}
{{- $_ := set $labels $name (kindIs "string" $value | ternary $value (toJson $value)) -}}
{{- end -}}
{{- range $name, $value := .root.Values.podAnnotations -}}
{{- $_ := set $annotations $name (kindIs "string" $value | ternary $value (toJson $value)) -}}
{{- end -}}
{{- with .files -}}
{{- $_ := set $annotations "checksum/files" (sha256sum .) -}}
{{- end -}}
{{- /* A sidecar that never ends would keep the Job, and so the upgrade, from ending. */ -}}
{{- if eq .component "scale" -}}
{{- $_ := set $labels "sidecar.istio.io/inject" "false" -}}
{{- $_ := set $annotations "linkerd.io/inject" "disabled" -}}
{{- end -}}
labels: {{- include "quorate.podLabels" . | fromYaml | mergeOverwrite $labels | toYaml | nindent 2 }}
{{- with $annotations }}
annotations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/* `--set zone=1` gives a number. */}}
{{- define "quorate.zone" -}}
{{- if kindIs "string" .Values.zone }}{{ .Values.zone }}{{ else if not (kindIs "invalid" .Values.zone) }}{{ int64 .Values.zone }}{{ end }}
{{- end }}

{{/* The settings that all containers share. Call it with `root` and `image`. */}}
{{- define "quorate.container" -}}
{{- $isPinned := and (regexMatch ":[^/]+$" .image) (not (hasSuffix ":latest" .image)) -}}
image: {{ quote .image }}
imagePullPolicy: {{ .root.Values.imagePullPolicy | default (ternary "IfNotPresent" "Always" $isPinned) }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* The time in which a pod must end, in seconds. In a cluster, a node may have to move all its keys. */}}
{{- define "quorate.grace" -}}
{{ eq .Values.mode "cluster" | ternary 3600 600 }}
{{- end }}

{{/* `helm upgrade --reuse-values` of a release of the chart 0.1.0 lacks this value. */}}
{{- define "quorate.dnsCache" -}}
{{ hasKey .Values "dnsCacheSeconds" | ternary .Values.dnsCacheSeconds 30 }}
{{- end }}

{{/* The command, the hook and the probes of a server or a Sentinel. Call it with `root` and `component`. */}}
{{- define "quorate.process" -}}
{{- $values := .root.Values -}}
{{- $options := list .component "--mode" $values.mode "--release" (include "quorate.cluster" .root) "--domain" (include "quorate.domain" .root) -}}
{{- if eq $values.mode "cluster" -}}
{{- $options = concat $options (list "--shards" (toString $values.cluster.shards) "--replicas" (toString $values.cluster.replicas)) -}}
{{- end -}}
{{- if and (eq .component "server") (not $values.persistence.enabled) -}}
{{- $options = append $options "--no-volume" -}}
{{- end -}}
{{- $options = concat $options (include "quorate.connect" .root | fromJsonArray) -}}
{{- /* The nodes of a cluster tell each other their addresses. Only its clients with TLS use names. */ -}}
{{- $cache := include "quorate.dnsCache" .root -}}
{{- $settle := and (eq $values.mode "cluster") (not $values.tls.secret) | ternary 0 $cache | add 5 -}}
{{- /* The last minute is for the server, which sends the rest of its replication log. */ -}}
{{- $limits := list "--settle" (toString $settle) "--within" (sub (include "quorate.grace" .root) 60 | toString) -}}
command: {{ concat (list "quorate" "pod" "start") $options | toJson }}
lifecycle:
  preStop:
    exec:
      command: {{ concat (list "quorate" "pod" "stop") $options $limits (list "--secret" (include "quorate.secret" .root)) | toJson }}
# `/live` also succeeds while a server loads its dataset, so a long load causes no restart.
startupProbe: { httpGet: { path: /live, port: metrics }, periodSeconds: 1, failureThreshold: 300, terminationGracePeriodSeconds: 10 }
livenessProbe: { httpGet: { path: /live, port: metrics }, periodSeconds: 10, timeoutSeconds: 5, terminationGracePeriodSeconds: 10 }
readinessProbe: { httpGet: { path: /ready, port: metrics }, periodSeconds: 2, timeoutSeconds: 5 }
{{- end }}

{{/* The variables that tell `quorate pod` where it runs. */}}
{{- define "quorate.identity" -}}
- { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
- { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
{{- end }}

{{/* A volume for the data of each pod. Call it with `root` and `size`. */}}
{{- define "quorate.claim" -}}
volumeClaimTemplates:
  - metadata: { name: data }
    spec:
      accessModes: [ReadWriteOnce]
      resources: { requests: { storage: {{ .size }} } }
      {{- with .root.Values.persistence.storageClass }}
      storageClassName: {{ quote . }}
      {{- end }}
{{- end }}

{{/* The volume with the settings and the certificate. */}}
{{- define "quorate.files" -}}
- name: files
  projected:
    defaultMode: 0440
    sources:
      - configMap: { name: {{ .Release.Name }}-settings }
      {{- with .Values.tls.secret }}
      - secret:
          name: {{ quote . }}
          items:
            {{- range list "tls.crt" "tls.key" "ca.crt" }}
            - { key: {{ . }}, path: tls/{{ . }} }
            {{- end }}
      {{- end }}
{{- end }}

{{/* The variable with the password, which `quorate` and redis-cli read, too. */}}
{{- define "quorate.login" -}}
- name: REDISCLI_AUTH
  valueFrom: { secretKeyRef: { name: {{ include "quorate.secret" . | quote }}, key: password } }
{{- end }}

{{/* The directives for the port, its encryption, metrics and the log. Call it with `root` and `port`. */}}
{{- define "quorate.listen" -}}
{{- if .root.Values.tls.secret -}}
port 0
tls-port {{ .port }}
tls-cert-file /etc/quorate/tls/tls.crt
tls-key-file /etc/quorate/tls/tls.key
tls-ca-cert-file /etc/quorate/tls/ca.crt
tls-auth-clients {{ .root.Values.tls.clients }}
tls-replication yes
{{- else -}}
port {{ .port }}
{{- end }}
metrics-port 9121
metrics-bind ::
log-format json
{{- end }}

{{/* The options with which a command of `quorate` connects, as JSON. */}}
{{- define "quorate.connect" -}}
{{- if .Values.tls.secret -}}
["--tls", "--cacert", "/etc/quorate/tls/ca.crt", "--cert", "/etc/quorate/tls/tls.crt", "--key", "/etc/quorate/tls/tls.key"]
{{- else -}}
[]
{{- end }}
{{- end }}

{{/* The directives of a server. */}}
{{- define "quorate.serverConf" -}}
{{ include "quorate.listen" (dict "root" . "port" 6379) }}
{{ empty .Values.tls.secret | ternary "plain-port" "plain-tls-port" }} 6400
{{- if and (eq .Values.mode "cluster") .Values.tls.secret }}
tls-cluster yes
# Clients compare the names of nodes with their certificates.
cluster-preferred-endpoint-type hostname
{{- end }}
{{- if eq .Values.mode "sentinel" }}
# The Sentinels find a new pod only when DNS has its address, and may replace it until then.
primary-lease-wait {{ include "quorate.dnsCache" . | add 60 }}
{{- end }}
dir /data
{{- if .Values.profile }}
profile {{ .Values.profile }}
{{- else if .Values.persistence.enabled }}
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
{{ trim . }}
{{- end }}
{{- end }}

{{- define "quorate.sentinelConf" -}}
{{ include "quorate.listen" (dict "root" . "port" 26379) }}
{{- end }}
