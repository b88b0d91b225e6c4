# Clients connect to this Service. Every ready broker accepts them, because standbys relay to the primary.
{{ include "leasemq.service" (list . (include "leasemq.name" .) "service" (omit (include "leasemq.clientPorts" . | fromYaml) "admin")) }}
