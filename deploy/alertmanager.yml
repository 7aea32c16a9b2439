# Alert routing. Fill in the receiver `on-call`: one of the examples is enough.
# Until then alerts are only shown, at Alertmanager's port 9093.
route:
  receiver: on-call
  group_by: [alertname, job]
  group_wait: 30s
  group_interval: 5m
  repeat_interval: 4h

receivers:
  - name: on-call
    # email_configs:
    #   - to: on-call@example.org
    #     from: moldau@example.org
    #     smarthost: mail.example.org:587
    #     auth_username: moldau
    #     auth_password_file: /run/secrets/mail-password
    # slack_configs:
    #   - api_url_file: /run/secrets/slack-url
    #     channel: "#on-call"
    #     send_resolved: true
    #     text: |-
    #       {{ range .Alerts }}{{ .Annotations.summary }}: {{ .Annotations.action }}
    #       {{ end }}
    # pagerduty_configs:
    #   - routing_key_file: /run/secrets/pagerduty-key
    # webhook_configs:
    #   - url: https://example.org/alerts

inhibit_rules:
  # A missing broker suppresses the alerts that it causes.
  - source_matchers: ['alertname=~"MoldauDown|MoldauBrokerAway"']
    target_matchers: ['alertname=~"MoldauUnderReplicated|MoldauUnderMinIsr"']
    equal: [job]
  - source_matchers: ["alertname=MoldauCertificateEnds"]
    target_matchers: ["alertname=MoldauCertificateEndsSoon"]
    equal: [instance, listener]
  - source_matchers: ["alertname=MoldauDiskFillsUp"]
    target_matchers: ["alertname=MoldauDiskWillBeFull"]
    equal: [instance, directory]
