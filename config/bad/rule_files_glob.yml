# expect: 3:5 `*` is only allowed in the last path element | list the directories
rule_files:
  - 'rules/*/a.yml'
