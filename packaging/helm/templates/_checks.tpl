{{/*
Refusals that need only the values, or objects that the hook cannot read. Each names the way out. The rules about running
members are in the hook, `etcdctl chart prepare-upgrade`, which rollbacks and Argo CD run too.
*/}}

{{- define "quorate.checkValues" }}
{{- $values := .Values }}
{{- /* The schema cannot refuse these, because a parent chart may keep keys of its own among a subchart's values. */}}
{{- $known := concat (keys .Facts.defaults) (list "global" "enabled") $values.parentKeys }}
{{- $unknown := list }}
{{- range keys $values | sortAlpha }}
{{- if not (has . $known) }}
{{- $unknown = append $unknown . }}
{{- end }}
{{- end }}
{{- if $unknown }}
{{- fail (printf "this chart has no values %s. Its README.md maps Bitnami's values to its own. List keys that only a parent chart reads in parentKeys" (join ", " $unknown)) }}
{{- end }}
{{- /* A parent derives its endpoints and credentials from these keys of Bitnami's. */}}
{{- if and (hasKey $values "replicaCount") (ne (int $values.replicaCount) (int $values.replicas)) }}
{{- fail (printf "replicaCount is %v, but replicas is %v: set both to the same number" $values.replicaCount $values.replicas) }}
{{- end }}
{{- if ne (($values.service.ports).client | default $values.service.port | int) (int $values.service.port) }}
{{- fail "service.ports.client has no effect on this chart: set service.port to the same number" }}
{{- end }}
{{- if and (or (($values.auth).rbac).create (($values.auth).rbac).enabled) (not (and $values.rbac.enabled .Facts.passwordSecret)) }}
{{- fail "auth.rbac has no effect on this chart: also set rbac.enabled, and rbac.rootPassword or rbac.existingSecret" }}
{{- end }}
{{- if and (($values.auth).rbac).rootPassword (ne (toString $values.auth.rbac.rootPassword) $values.rbac.rootPassword) }}
{{- fail "auth.rbac.rootPassword has no effect on this chart: set rbac.rootPassword to the same password" }}
{{- end }}
{{- if and $values.rbac.enabled (not .Facts.byCertificate) (not .Facts.passwordSecret) }}
{{- fail "rbac.enabled needs tls.clients with client certificates, or else rbac.rootPassword or rbac.existingSecret" }}
{{- end }}
{{- if and $values.networkPolicy.clients (not $values.networkPolicy.enabled) }}
{{- fail "networkPolicy.clients restricts nothing alone: set networkPolicy.enabled=true" }}
{{- end }}
{{- if and $values.service.loadBalancerSourceRanges (eq $values.service.type "NodePort") }}
{{- fail "service.loadBalancerSourceRanges does not restrict a NodePort: set service.type=LoadBalancer" }}
{{- end }}
{{- if and .Facts.passwordSecret (not $values.rbac.enabled) }}
{{- fail "a root password protects nothing without authentication: set rbac.enabled=true" }}
{{- end }}
{{- range $values.clients }}
{{- $isLimited := or .prefix (ne (default "readwrite" .permission) "readwrite") }}
{{- if and $isLimited (not (and $values.rbac.enabled $.Facts.byCertificate)) }}
{{- fail (printf "the prefix and permission of the client %s would have no effect: set rbac.enabled, tls.clients and tls.requireClientCertificates to true, or remove those two keys" .name) }}
{{- end }}
{{- end }}
{{- if and $values.rbac.rootPassword $values.rbac.existingSecret }}
{{- fail "set rbac.rootPassword or rbac.existingSecret, but not both" }}
{{- end }}
{{- with $values.tls.existingSecrets }}
{{- if and .server $.Facts.byCertificate (not .root) }}
{{- fail "the chart's jobs need a client certificate: set tls.existingSecrets.root, or tls.requireClientCertificates=false" }}
{{- end }}
{{- if and .root (not .server) }}
{{- fail "the members would not trust tls.existingSecrets.root: also set tls.existingSecrets.server" }}
{{- end }}
{{- if and .peer (has .peer (list .server .root)) }}
{{- fail "tls.existingSecrets.peer needs a CA of its own, because any certificate of that CA can join the cluster. Leave it empty, and the chart issues one" }}
{{- end }}
{{- end }}
{{- if and $values.tls.issuerRef (ne $values.tls.provider "cert-manager") }}
{{- fail "tls.issuerRef needs tls.provider=cert-manager" }}
{{- end }}
{{- /* A variable would override the record, and a flag would conflict with it. */}}
{{- $setsState := or (get $values.flags "initial-cluster-state") (toJson $values.extraEnvVars | contains `"ETCD_INITIAL_CLUSTER_STATE"`) }}
{{- if and $values.storage.enabled $setsState }}
{{- fail "the chart sets the initial cluster state itself, once the cluster is founded: remove flags.initial-cluster-state, or that variable" }}
{{- end }}
{{- $margin := div (sub $values.replicas 1) 2 }}
{{- if and $values.pdb.enabled $margin (gt (int64 $values.pdb.maxUnavailable) $margin) }}
{{- fail (printf "pdb.maxUnavailable would let a drain stop the quorum: set it to at most %d" $margin) }}
{{- end }}
{{- if and $values.restore.from $values.recover.claim }}
{{- fail "restore.from and recover.claim are both set: remove the one that is left from an earlier procedure" }}
{{- end }}
{{- if and (or $values.restore.from $values.recover.claim) (not $values.storage.enabled) }}
{{- fail "a restore or a recovery needs storage.enabled" }}
{{- end }}
{{- if gt (len .Facts.fullname) 52 }}
{{- fail (printf "a StatefulSet's name may have at most 52 characters, and %s has more: set fullnameOverride" .Facts.fullname) }}
{{- end }}
{{- end }}

{{/* The ConfigMap has the key peers since 0.4.0. The hook checks that too, but an upgrade that restarts no pod has no hook. */}}
{{- define "quorate.checkRunningChart" }}
{{- if and (hasKey .Facts.config "initial-cluster") (not (hasKey .Facts.config "peers")) }}
{{- fail "the running release is older than 0.4.0. Upgrade to the chart and the image of 0.4.0 first" }}
{{- end }}
{{- end }}

{{/*
The members and the job only grant permissions. The job cannot revoke them reliably: it does not run if Helm's wait fails,
and by then the ConfigMap has lost the earlier clients. Values without users count as removing every client, because the
old permissions would apply again when a later upgrade brings the users back.
*/}}
{{- define "quorate.checkRevocations" }}
{{- $wanted := dict }}
{{- range and .Values.rbac.enabled .Facts.byCertificate | ternary .Values.clients list }}
{{- $_ := set $wanted .name . }}
{{- end }}
{{- $earlier := dig "clients.json" "[]" .Facts.config | fromJsonArray }}
{{- $etcdctl := printf "kubectl --namespace %s exec %s-0 -- etcdctl" .Release.Namespace .Facts.fullname }}
{{- $commands := list }}
{{- range eq (get .Facts.config "rbac") "true" | ternary $earlier list }}
{{- $new := get $wanted .name }}
{{- if not $new }}
{{- $commands = append $commands (printf "%s user delete %s" $etcdctl .name) }}
{{- $commands = append $commands (printf "%s role delete %s" $etcdctl .name) }}
{{- else if ne (default "" .prefix) (default "" $new.prefix) }}
{{- /* The grant comes first, so that the client never loses the keys under both prefixes. */}}
{{- $permission := default "readwrite" $new.permission }}
{{- $commands = append $commands (printf "%s role grant-permission --prefix -- %s %s %s" $etcdctl .name $permission (include "quorate.shellQuote" $new.prefix)) }}
{{- $commands = append $commands (printf "%s role revoke-permission --prefix -- %s %s" $etcdctl .name (include "quorate.shellQuote" .prefix)) }}
{{- end }}
{{- end }}
{{- /* Without authentication, a certificate alone gives access. */}}
{{- $removed := list }}
{{- if not (or .Values.rbac.enabled $commands) }}
{{- $names := list }}
{{- range .Values.clients }}
{{- $names = append $names .name }}
{{- end }}
{{- range $earlier }}
{{- if not (has .name $names) }}
{{- $removed = append $removed .name }}
{{- end }}
{{- end }}
{{- end }}
{{- if or $commands $removed }}
{{- /* With the version, a confirmation that is left in the values covers no later change. The letter keeps it a string. */}}
{{- $config := lookup "v1" "ConfigMap" .Release.Namespace (print .Facts.fullname "-members") }}
{{- $confirmation := list $commands $removed $config.metadata.resourceVersion | toJson | sha256sum | trunc 8 | print "r" }}
{{- if ne .Values.rbac.revoked $confirmation }}
{{- if $removed }}
{{- fail (printf "the certificates of the removed clients (%s) would keep full access. To end it, set rbac.enabled=true in this upgrade. If no copy of them is left, upgrade with the value rbac.revoked=%s" (join ", " $removed) $confirmation) }}
{{- end }}
{{- $disable := .Values.rbac.enabled | ternary "" " To disable authentication, run etcdctl auth disable before them, or they lock the clients out." }}
{{- fail (printf "clients would keep access that these values no longer give them. Revoke it with these commands, and then upgrade with the value rbac.revoked=%s. If no member is ready, run them after that upgrade.%s\n  %s" $confirmation $disable (join "\n  " $commands)) }}
{{- end }}
{{- end }}
{{- end }}

{{- define "quorate.shellQuote" -}}
'{{ default "" . | replace "'" `'\''` }}'
{{- end }}

{{/* Under another name, the chart would start an empty cluster. Helm would also change the Services before Kubernetes refuses the StatefulSet. */}}
{{- define "quorate.checkNames" }}
{{- if and .Facts.clusters (not (has .Facts.fullname .Facts.clusters)) (not .Values.safety.force) }}
{{- fail (printf "this release's cluster is named %s, and %s would be a new, empty one: keep the alias, nameOverride and fullnameOverride as they were. To add a second cluster, set safety.force=true once" (first .Facts.clusters) .Facts.fullname) }}
{{- end }}
{{- with .Facts.set }}
{{- if ne (toJson .spec.selector.matchLabels) (include "quorate.selector" $ | fromYaml | toJson) }}
{{- fail (printf "the StatefulSet %s has other labels. If it is another chart's, see \"Move from the Bitnami chart\" in the manual. Otherwise keep nameOverride as it was" .metadata.name) }}
{{- end }}
{{- if ne .spec.serviceName $.Facts.headless }}
{{- fail (printf "the members' host names are in the Service %s: keep service.headlessSuffix as it was" .spec.serviceName) }}
{{- end }}
{{- $claims := .spec.volumeClaimTemplates | default list }}
{{- if ne (empty $claims) (not $.Values.storage.enabled) }}
{{- fail "storage.enabled cannot change: install another release, and restore a snapshot into it" }}
{{- end }}
{{- range $claims }}
{{- $wanted := include "quorate.claim" $ | fromYaml }}
{{- $size := .spec.resources.requests.storage }}
{{- $isResized := ne (include "quorate.bytes" $size) (include "quorate.bytes" $wanted.resources.requests.storage) }}
{{- if or $isResized (ne (toString .spec.storageClassName) (toString $wanted.storageClassName)) }}
{{- fail (printf "Kubernetes cannot change a StatefulSet's claims: keep storage.size=%s and storage.className. To grow the volumes, see \"Change values and scale\" in the manual" $size) }}
{{- end }}
{{- if ne .metadata.name $.Values.storage.claimName }}
{{- fail (printf "the members use storage.claimName=%s: put that into your values. To restore or recover into new volumes, first run: %s" .metadata.name (include "quorate.deleteCommand" $)) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Kubernetes rewrites a quantity, such as 0.5Gi as 512Mi. */}}
{{- define "quorate.bytes" -}}
{{- $number := regexFind "^[0-9.]+(e[0-9]+)?" . }}
{{- $units := dict "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "m" 0.001 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 }}
{{- mulf $number (dig (trimPrefix $number .) 1 $units) | int64 }}
{{- end }}

{{- define "quorate.deleteCommand" -}}
kubectl --namespace {{ .Release.Namespace }} delete statefulset {{ .Facts.fullname }} --cascade=foreground
{{- end }}

{{/* Which volumes a new StatefulSet would mount, and whether they hold the cluster's current data. */}}
{{- define "quorate.checkClaims" }}
{{- if and (or .Values.restore.from .Values.recover.claim) (not .Facts.isNewCluster) }}
{{- /* The values may be left from the procedure that made this cluster. Otherwise their user expects other data. */}}
{{- $isAdded := ne (dig "source" "" .Facts.config) (.Values.restore.from | default .Values.recover.claim) }}
{{- if or $isAdded (not (or .Facts.set .Facts.pods)) }}
{{- fail "a restore or a recovery fills new volumes: also set another storage.claimName. To keep the current data, remove restore and recover from your values" }}
{{- end }}
{{- end }}
{{- if and .Facts.isNewCluster .Values.storage.enabled }}
{{- $prefix := .Values.storage.claimName }}
{{- $restores := or .Values.restore.from .Values.recover.claim }}
{{- $selector := include "quorate.selector" . | fromYaml }}
{{- if and .Facts.pods (or $restores .Facts.config) }}
{{- fail (printf "pods of the earlier cluster %s still exist, and could serve clients beside the new one. Delete their StatefulSet, and wait until they are gone" .Facts.fullname) }}
{{- end }}
{{- if and $restores (eq (get .Facts.config "rbac") "true") (not (or .Facts.byCertificate .Facts.passwordSecret .Values.safety.force)) }}
{{- fail "the earlier cluster had authentication on, and these values give root neither a certificate nor a password. Keep your values of rbac and tls. If the restored data has it off, set safety.force=true" }}
{{- end }}
{{- /* When the first claim of each claimName was created. */}}
{{- $created := dict }}
{{- $beyond := list }}
{{- $size := 0 }}
{{- $hasClaim := false }}
{{- range .Facts.claims }}
{{- $name := .metadata.name }}
{{- $labels := .metadata.labels | default dict }}
{{- $isOurs := eq (pick $labels "app.kubernetes.io/name" "app.kubernetes.io/instance" "app.kubernetes.io/component" | toJson) (toJson $selector) }}
{{- if and $restores (eq (dig "metadata" "annotations" "quorate/source" "" .) (include "quorate.sourceFile" $ | default "none")) }}
{{- fail (printf "the claim %s was already filled from this source. If that job failed, delete the claim, and try again. If it succeeded, the claim has newer data: remove restore and recover from your values" $name) }}
{{- end }}
{{- if regexMatch (printf "^[a-z0-9]+-%s-[0-6]$" (regexQuoteMeta $.Facts.fullname)) $name }}
{{- $ownPrefix := splitList "-" $name | first }}
{{- $ordinal := splitList "-" $name | last | atoi }}
{{- $hasClaim = or $hasClaim (eq $ownPrefix $prefix) }}
{{- if and $isOurs (lt .metadata.creationTimestamp (dig $ownPrefix "9" $created)) }}
{{- $_ := set $created $ownPrefix .metadata.creationTimestamp }}
{{- end }}
{{- if ne $ownPrefix $prefix }}
{{- else if and (not $isOurs) (hasKey $labels "app.kubernetes.io/name") (lt $ordinal (int $.Values.replicas)) }}
{{- fail (printf "the claim %s belongs to another chart or to another nameOverride. To move its data, set another storage.claimName, and follow \"Move from the Bitnami chart\" in the manual" $name) }}
{{- else if and $restores (or $isOurs (lt $ordinal (int $.Values.replicas))) }}
{{- fail (printf "the claim %s exists. If it is left from a failed restore, delete it, and try again. Otherwise it may have newer data than the source: remove restore and recover from your values to start from it, or set another storage.claimName to replace it" $name) }}
{{- else if and $isOurs (ge $ordinal (int $.Values.replicas)) (eq .status.phase "Bound") }}
{{- $beyond = append $beyond $name }}
{{- $size = max $size (add1 $ordinal) }}
{{- end }}
{{- end }}
{{- end }}
{{- range $other, $time := $created }}
{{- if and (not $restores) (gt $time (get $created $prefix)) }}
{{- fail (printf "the claims %s-%s-* hold this cluster's newest data: set storage.claimName=%s, or delete them if they are left from a failed restore" $other $.Facts.fullname $other) }}
{{- end }}
{{- end }}
{{- if $beyond }}
{{- fail (printf "the claims %s are left from a larger cluster. Install with replicas=%d, with placement.oneMemberPerNode=false on too few nodes, and then scale down. Or install with the replicas that the cluster last had, and delete only the claims beyond those. If it never had a quorum, delete all of its claims" (join ", " $beyond) (add $size (sub 1 (mod $size 2)))) }}
{{- end }}
{{- $restored := (lookup "v1" "ConfigMap" .Release.Namespace (print .Facts.fullname "-restored")).data | default dict }}
{{- $isNewest := and .Values.backup.url (eq .Values.restore.from .Values.backup.url) (empty .Values.restore.flags) }}
{{- if and (not $isNewest) (eq (get $restored "values") (include "quorate.restoreDigest" .)) }}
{{- fail "these values have restored or recovered this cluster before, and would bring back that old data: remove restore and recover from your values. To repeat it on purpose, set another storage.claimName" }}
{{- end }}
{{- /* The record prevents the founding. This refusal only spares the user a wait for pods that never get ready. */}}
{{- $record := lookup "v1" "ConfigMap" .Release.Namespace .Facts.record }}
{{- if and $record (not (or $hasClaim $restores .Values.safety.force)) }}
{{- fail (printf "the cluster %s was founded before, and its claims are gone, so the members would wait for their data. Set restore.from to restore it, or safety.force=true once if the new claims will bind to its old volumes. To begin again with an empty cluster, run: kubectl --namespace %s delete configmap %s" .Facts.fullname .Release.Namespace .Facts.record) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Each restore has a claimName of its own, so equal values are left over. A URL can hold a secret. */}}
{{- define "quorate.restoreDigest" -}}
{{- list .Values.storage.claimName .Values.restore.from .Values.restore.claim .Values.restore.flags .Values.recover.claim | toJson | sha256sum }}
{{- end }}

{{/* Identifies a source that lies in a volume, so that it is not restored twice. A backup's URL always has the newest data. */}}
{{- define "quorate.sourceFile" -}}
{{- if .Values.recover.claim }}
{{- .Values.recover.claim }}
{{- else if and .Values.restore.claim (not (contains "://" .Values.restore.from)) }}
{{- printf "%s/%s" .Values.restore.claim .Values.restore.from }}
{{- end }}
{{- end }}

{{/* Without a ready pod, the hook has no member to ask. */}}
{{- define "quorate.checkStoppedCluster" }}
{{- $facts := .Facts }}
{{- $replicas := int .Values.replicas }}
{{- $delete := include "quorate.deleteCommand" . }}
{{- $advice := "" }}
{{- with $facts.unschedulable }}
{{- $advice = printf " %s cannot be scheduled: with too few nodes, set placement.oneMemberPerNode=false or fewer replicas." . }}
{{- end }}
{{- if not (or $facts.isNewCluster .Values.safety.force $facts.ready) }}
{{- /* No quorum can remove a member now. That is harmless only if the pods that go away never had a volume. */}}
{{- range $claim := $facts.claims }}
{{- range untilStep $replicas (max $replicas $facts.replicasBefore | int) 1 }}
{{- if and (eq $claim.metadata.name (printf "%s-%s-%d" $.Values.storage.claimName $facts.fullname .)) (eq $claim.status.phase "Bound") }}
{{- fail (printf "no member is ready, so none can be removed, and %s may hold data that the quorum needs. Repair the cluster first.%s If it never had a quorum, run \"%s\", and upgrade with safety.force=true. If most volumes are lost, see recover.claim" $claim.metadata.name $advice $delete) }}
{{- end }}
{{- end }}
{{- end }}
{{- if and $facts.pods (gt $facts.replicasBefore 1) (or $facts.restarts $facts.shrinks) }}
{{- fail (printf "no member is ready, so Kubernetes would not finish this change.%s If the cluster stays down, run \"%s\", and upgrade again. %s" $advice $delete (.Values.storage.enabled | ternary "That keeps the claims. If most volumes are lost, see recover.claim and restore.from instead" "Without volumes, that starts an empty cluster")) }}
{{- end }}
{{- end }}
{{- end }}
