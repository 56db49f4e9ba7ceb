rule_files: [rules.yml]
tests:
- alert_rule_test:
  - eval_time: 1m
    alertname: Noon
    exp_alerts: [{exp_annotations: {add: '13:00 +0200', add_date: '12:00 +0200'}}]
