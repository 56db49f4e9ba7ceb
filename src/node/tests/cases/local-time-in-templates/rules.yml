groups:
- name: g
  rules:
  - alert: Noon
    expr: vector(1774695600)
    annotations:
      add: '{{ (($value | toTime).Local.Add 86400000000000).Format "15:04 -0700" }}'
      add_date: '{{ (($value | toTime).Local.AddDate 0 0 1).Format "15:04 -0700" }}'
