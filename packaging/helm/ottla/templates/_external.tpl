{{/*
The values under `external`, as YAML. The defaults are repeated here, because
`helm upgrade --reuse-values` takes those of the installed chart, which may not have them.
*/}}
{{- define "ottla.external" -}}
{{- $protocol := .Values.tls.secretName | empty | ternary "PLAINTEXT" "SSL" }}
{{- $defaults := dict "type" "NodePort" "host" "" "firstNodePort" 30092 "protocol" $protocol }}
{{- merge (.Values.external | default dict | deepCopy) $defaults | toYaml }}
{{- end }}

{{/* Refuses an external listener that is open by accident, or that clients could not use. */}}
{{- define "ottla.validateExternal" -}}
{{- $external := include "ottla.external" . | fromYaml }}
{{- if $external.enabled }}
  {{- if and (eq $external.protocol "PLAINTEXT") (not $external.allowUnauthenticated) }}
    {{- fail (cat "the external listener would admit everybody. Use TLS (tls.secretName) or SASL"
      "(external.protocol), or set external.allowUnauthenticated=true") }}
  {{- end }}
  {{- if and (hasSuffix "SSL" $external.protocol) (not .Values.tls.secretName) }}
    {{- fail (printf "external.protocol=%s needs tls.secretName" $external.protocol) }}
  {{- end }}
  {{- if eq $external.type "LoadBalancer" }}
    {{- if or (not $external.host)
      (and (gt (int .Values.replicas) 1) (not (contains "{id}" $external.host))) }}
      {{- fail "external.host must name each pod's load balancer, as in kafka-{id}.example.com" }}
    {{- end }}
  {{- else if or $external.sourceRanges $external.loadBalancerClass }}
    {{- fail "external.sourceRanges and loadBalancerClass need external.type=LoadBalancer" }}
  {{- end }}

  {{- $config := .Values.config | default dict }}
  {{- if get $config "listener.security.protocol.map" | toString | upper | contains "EXTERNAL" }}
    {{- fail "listener.security.protocol.map may not have EXTERNAL; set external.protocol" }}
  {{- end }}
  {{- $given := list }}
  {{- range keys $config }}
    {{- $given = append $given (lower .) }}
  {{- end }}
  {{- $own := list "listeners" "advertised.listeners" "listener.security.protocol.map" }}
  {{- range .Values.env }}
    {{- if hasPrefix "KAFKA_" .name }}
      {{- $key := trimPrefix "KAFKA_" .name | lower | replace "_" "." }}
      {{- $given = append $given $key }}
      {{- if has $key $own }}
        {{- fail (printf "env may not have %s together with external.enabled" .name) }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- $auth := "listener.name.external.ssl.client.auth" }}
  {{- if and (eq $external.protocol "SSL") (has $auth $given)
    (not $external.allowUnauthenticated) }}
    {{- fail (printf "overriding %s needs external.allowUnauthenticated=true" $auth) }}
  {{- end }}
  {{- if and (hasPrefix "SASL" $external.protocol) (not (has "sasl.enabled.mechanisms" $given))
    (not (has "listener.name.external.sasl.enabled.mechanisms" $given)) }}
    {{- fail "an external listener with SASL needs sasl.enabled.mechanisms in config" }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The lines of the start script that advertise the pod's external address. */}}
{{- define "ottla.advertiseExternal" -}}
{{- if .host }}
host="{{ replace "{id}" "${KAFKA_NODE_ID}" .host }}"
{{- else }}
host="$NODE_IP"
{{- end }}
[[ "$host" != *:* ]] || host="[$host]"
{{- if eq .type "NodePort" }}
(( port = {{ int .firstNodePort }} + KAFKA_NODE_ID ))
{{- else }}
port=9095
{{- end }}
KAFKA_ADVERTISED_LISTENERS+=",EXTERNAL://$host:$port"
{{- end }}
