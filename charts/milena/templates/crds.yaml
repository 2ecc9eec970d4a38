{{- /* The CRDs are templates, so that upgrades update them. They are kept on uninstall, so that clusters are not deleted. */}}
{{- if .Values.crds.install }}
{{- range $path, $bytes := .Files.Glob "files/crds/*.yaml" }}
{{- $text := printf "\n%s" ($bytes | toString | trimPrefix "---\n") }}
{{- if contains "\n  annotations:" $text }}{{ fail (printf "%s already has annotations: the key would be duplicated" $path) }}{{ end }}
---
{{- $text | replace "\nmetadata:\n" "\nmetadata:\n  annotations:\n    helm.sh/resource-policy: keep\n" | trimSuffix "\n" }}
{{- end }}
{{- end }}
