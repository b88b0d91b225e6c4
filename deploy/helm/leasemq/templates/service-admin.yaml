# The admin API and the console have their own Service, so that service.type does not expose them.
{{ include "leasemq.service" (list . (print (include "leasemq.name" .) "-admin") "adminService" (pick (include "leasemq.clientPorts" . | fromYaml) "admin")) }}
