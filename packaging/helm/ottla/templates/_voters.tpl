{{/*
Refuses an upgrade that takes voters away. It reads only what every version of the chart has
written. `lookup` finds nothing in `helm template`, so nothing is refused there.
*/}}
{{- define "ottla.validateVoters" -}}
{{- $wanted := int .Values.controllers }}
{{- $removed := .Values.removedVoters | default list | toStrings }}
{{- range $removed }}
  {{- if lt (int .) $wanted }}
    {{- fail (printf "removedVoters has %s, but that pod is one of the %d controllers" . $wanted) }}
  {{- end }}
{{- end }}

{{- /* The ConfigMap counts only if the StatefulSet was deleted, as for resizing the volumes. */}}
{{- $installed := lookup "v1" "ConfigMap" .Release.Namespace .Release.Name
  | dig "data" "server.properties" "" | regexFind "(?m)^controller\\.quorum\\.voters=.*"
  | splitList "@" | rest | len }}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- range $container := dig "spec" "template" "spec" "containers" list $set }}
  {{- with join " " $container.command | regexFind "KAFKA_NODE_ID\" -lt [0-9]+" }}
    {{- $installed = regexFind "[0-9]+" . | int }}
    {{- range $.Values.env }}
      {{- $setsVoters := regexMatch "^KAFKA_CONTROLLER_QUORUM_(VOTERS|BOOTSTRAP_SERVERS)$" .name }}
      {{- if and $setsVoters (not (has . $container.env)) }}
        {{- fail (printf "env may not change the voters with %s; set controllers instead" .name) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}

{{- $leaving := untilStep $wanted $installed 1 | toStrings }}
{{- range $leaving }}
  {{- if not (has . $removed) }}
    {{- fail (cat
      "this upgrade lowers controllers from" $installed "to" $wanted "and could leave the metadata"
      "quorum without a majority. Either keep" (printf "controllers=%d," $installed)
      "or run `ottla cluster voter remove ID` for the nodes" (join ", " $leaving)
      "and then add" (printf "--set 'removedVoters={%s}'" (join "," $leaving))) }}
  {{- end }}
{{- end }}
{{- end }}
