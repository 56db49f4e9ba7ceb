# expect: 5:17 `*` is only allowed in the last path element | list the directories
scrape_configs:
  - job_name: node
    file_sd_configs:
      - files: ['*/targets.json']
