{{- include "quorate.profile" . -}}
{{- $backup := .Values.backup | default dict }}
{{- /* A second zone repeats the values of the first release, whose backup covers the whole cluster. */}}
{{- if and $backup.enabled (not .Values.joins) }}
{{- if not (regexMatch (empty $backup.claim | ternary "^s3://[^:@]+$" "^/backup(/|$)") ($backup.location | default "")) }}
{{- fail "the backup has no valid place; set backup.location to s3://BUCKET/PREFIX, or with backup.claim to /backup/NAME" }}
{{- end }}
{{- $command := list "quorate" "backup" "run" (include "quorate.seeds" .) $backup.location }}
{{- with hasKey $backup "keep" | ternary $backup.keep "7d" }}
{{- $command = concat $command (list "--keep" .) }}
{{- end }}
{{ include "quorate.journal" (dict "root" . "component" "backup" "command" $command) }}
{{- end }}
