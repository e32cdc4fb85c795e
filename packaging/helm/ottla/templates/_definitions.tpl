{{/* The labels of every object. They are also the selector, which an upgrade may not change. */}}
{{- define "ottla.labels" -}}
app.kubernetes.io/name: ottla
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The host name of the service. A pod's host name is its own name, a dot and this. */}}
{{- define "ottla.host" -}}
{{ .Release.Name }}.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The name is never empty: Kubernetes keeps the former account if an upgrade omits it. */}}
{{- define "ottla.serviceAccount" -}}
{{- $account := .Values.serviceAccount | default dict }}
{{- $account.name | default (empty $account.create | ternary "default" .Release.Name) }}
{{- end }}

{{/* The StatefulSet's spec, as YAML. */}}
{{- define "ottla.statefulSet" -}}
{{ (include (print .Template.BasePath "/statefulset.yaml") . | fromYaml).spec | toYaml }}
{{- end }}

{{/* Kubernetes replaces no pod in an upgrade that keeps this checksum. */}}
{{- define "ottla.podsChecksum" -}}
{{ pick (include "ottla.statefulSet" . | fromYaml) "template" "updateStrategy" | toJson | sha256sum }}
{{- end }}

{{/* The rules that values.schema.json cannot express, or not with a useful message. */}}
{{- define "ottla.validate" -}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,51}$" .Release.Name) }}
  {{- fail "the release's name is a host name: a letter, then up to 51 letters, digits or dashes" }}
{{- end }}
{{- if lt (int .Values.replicas) (int .Values.controllers) }}
  {{- fail "replicas is less than controllers; for a new cluster of one pod, set controllers=1" }}
{{- end }}
{{- $tls := .Values.tls }}
{{- if and (not $tls.secretName) (or $tls.keyStore (ne $tls.clientAuth "none")) }}
  {{- fail "tls.keyStore and tls.clientAuth need tls.secretName" }}
{{- end }}
{{- $own := list "node.id" "broker.id" "process.roles" "log.dirs" "log.dir" "listeners"
  "advertised.listeners" "inter.broker.listener.name" "security.inter.broker.protocol"
  "controller.listener.names" "controller.quorum.voters" "controller.quorum.bootstrap.servers"
  "ottla.http.listeners" }}
{{- if .Values.rack.enabled }}
  {{- $own = append $own "broker.rack" }}
{{- end }}
{{- range $key, $_ := .Values.config }}
  {{- if has $key $own }}
    {{- fail (printf "config may not have %s, because the chart decides it" $key) }}
  {{- end }}
{{- end }}
{{- range $key, $_ := include "ottla.labels" . | fromYaml }}
  {{- if hasKey ($.Values.podLabels | default dict) $key }}
    {{- fail (printf "podLabels may not have %s, because it selects the pods" $key) }}
  {{- end }}
{{- end }}
{{- range .Values.extraVolumes }}
  {{- if has .name (list "data" "config" "tls") }}
    {{- fail (printf "extraVolumes may not have the name %s, because the chart uses it" .name) }}
  {{- end }}
{{- end }}
{{- if and (.Values.serviceAccount).annotations (not (.Values.serviceAccount).create) }}
  {{- fail "serviceAccount.annotations needs serviceAccount.create=true" }}
{{- end }}
{{- include "ottla.validateExternal" . }}
{{- include "ottla.validateVoters" . }}
{{- end }}

{{/*
The configuration that all pods share. It does not depend on `replicas`, so scaling restarts no pod.
*/}}
{{- define "ottla.properties" -}}
{{- $voters := list }}
{{- range until (int .Values.controllers) }}
  {{- $host := printf "%s-%d.%s" $.Release.Name . (include "ottla.host" $) }}
  {{- $voters = append $voters (printf "%d@%s:9093" . $host) }}
{{- end }}
{{- $tls := .Values.tls }}
{{- $protocol := $tls.secretName | empty | ternary "PLAINTEXT" "SSL" }}
{{- $single := eq (len $voters) 1 }}
{{- $keys := dict
  "listeners" "CLIENTS://:9092,CONTROLLER://:9093,BROKERS://:9094"
  "listener.security.protocol.map" (replace "*" $protocol "CLIENTS:*,CONTROLLER:*,BROKERS:*")
  "inter.broker.listener.name" "BROKERS"
  "controller.listener.names" "CONTROLLER"
  "controller.quorum.voters" (join "," $voters)
  "ottla.http.listeners" "http://:8080"
  "log.dirs" "/var/lib/ottla/data"
  "default.replication.factor" (ternary 1 3 $single)
  "min.insync.replicas" (ternary 1 2 $single) }}
{{- if $single }}
  {{- $_ := set $keys "transaction.state.log.min.isr" 1 }}
{{- end }}
{{- if $tls.secretName }}
  {{- $_ := set $keys "ssl.truststore.location" "/etc/ottla/tls/ca.crt" }}
  {{- $_ = set $keys "ottla.http.listeners" "http://:8080,https://:8443" }}
  {{- $_ = set $keys "listener.name.clients.ssl.client.auth" $tls.clientAuth }}
  {{- $_ = set $keys "listener.name.brokers.ssl.client.auth" "required" }}
  {{- $_ = set $keys "listener.name.controller.ssl.client.auth" "required" }}
{{- end }}
{{- if $tls.keyStore }}
  {{- $_ := set $keys "ssl.keystore.location" (print "/etc/ottla/tls/" $tls.keyStore) }}
{{- end }}
{{- $external := include "ottla.external" . | fromYaml }}
{{- if and $external.enabled (eq $external.protocol "SSL") }}
  {{- $auth := empty $external.allowUnauthenticated | ternary "required" $tls.clientAuth }}
  {{- $_ := set $keys "listener.name.external.ssl.client.auth" $auth }}
{{- end }}
{{- range $key, $value := .Values.config }}
  {{- if not (kindIs "invalid" $value) }}
    {{- $_ := set $keys $key $value }}
  {{- end }}
{{- end }}
{{- if $external.enabled }}
  {{- $map := "listener.security.protocol.map" }}
  {{- $_ := set $keys $map (print (get $keys $map) ",EXTERNAL:" $external.protocol) }}
  {{- $_ = set $keys "listeners" (print $keys.listeners ",EXTERNAL://:9095") }}
{{- end }}
{{- if $tls.secretName }}
  {{- $_ := include "ottla.addHttpLogins" (dict "keys" $keys "env" .Values.env) }}
{{- end }}
{{- if and $tls.secretName (not $tls.keyStore) }}
  {{- $providers := list (get $keys "config.providers") "tls" | compact | join "," }}
  {{- $_ := set $keys "config.providers" $providers }}
  {{- $_ = set $keys "config.providers.tls.class"
    "org.apache.kafka.common.config.provider.DirectoryConfigProvider" }}
  {{- $_ = set $keys "ssl.keystore.key" "${tls:/etc/ottla/tls:tls.key}" }}
  {{- $_ = set $keys "ssl.keystore.certificate.chain" "${tls:/etc/ottla/tls:tls.crt}" }}
{{- end }}
{{- /* JSON has the escapes of a properties file, and writes 604800000 without an exponent. */}}
{{- range $key, $value := $keys }}
{{ $key }}={{ toRawJson $value | trimPrefix "\"" | trimSuffix "\"" }}
{{- end }}
{{- end }}

{{/*
With TLS, HTTP requires a login, and it accepts the mechanisms of the SASL listeners. If there is
none, this adds one on loopback to `keys`. HTTP asks for no certificate, so where clients need one,
`config` must name the listener's mechanisms.
*/}}
{{- define "ottla.addHttpLogins" -}}
{{- $map := get .keys "listener.security.protocol.map" }}
{{- $mechanisms := "listener.name.logins.sasl.enabled.mechanisms" }}
{{- $wanted := and (not (regexMatch "(?i)(CLIENTS|BROKERS|EXTERNAL) *: *SASL" $map))
  (ne (get .keys "listener.name.clients.ssl.client.auth" | toString | lower) "required") }}
{{- range .env }}
  {{- if regexMatch "^KAFKA_LISTENER(S|_SECURITY_PROTOCOL_MAP|_NAME_CLIENTS_SSL_CLIENT_AUTH)$" .name }}
    {{- $wanted = false }}
  {{- end }}
{{- end }}
{{- if or $wanted (hasKey .keys $mechanisms) }}
  {{- $_ := set .keys "listeners" (print .keys.listeners ",LOGINS://127.0.0.1:9096") }}
  {{- $_ = set .keys "listener.security.protocol.map" (print $map ",LOGINS:SASL_SSL") }}
  {{- $_ = set .keys $mechanisms (get .keys $mechanisms | default "SCRAM-SHA-256,SCRAM-SHA-512") }}
{{- end }}
{{- end }}
