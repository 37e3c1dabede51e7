# Add these values to the chart's, so that its Service accepts the result of cronjob.yaml. They turn
# on authentication for the REST API and the web UI; probes and metrics stay open. First run:
#
#   password=$(openssl rand -hex 16)
#   kubectl create secret generic walpost-rest --from-literal=password="$password" --from-literal=users="verify=$password"
worker:
  rest.extension.classes: org.apache.kafka.connect.rest.basic.auth.extension.BasicAuthSecurityRestExtension
  rest.users.file: /run/secrets/walpost-rest/users
# Helm replaces lists, so repeat your other Secrets and variables.
secrets: [shop-db, walpost-rest]
# For commands that you run with `kubectl exec`.
env:
  - name: REST_PASSWORD
    valueFrom:
      secretKeyRef: { name: walpost-rest, key: password }
  - name: WALPOST_URL
    value: http://verify:$(REST_PASSWORD)@127.0.0.1:8084
