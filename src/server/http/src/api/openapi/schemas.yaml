components:
  schemas:
    Success:
      type: object
      properties:
        status: {type: string, enum: [success]}
        warnings: {$ref: '#/components/schemas/Texts'}
        infos: {$ref: '#/components/schemas/Texts'}
    Error:
      type: object
      properties:
        status: {type: string, enum: [error]}
        errorType: {type: string}
        error: {type: string}
    Text: {type: string}
    Texts: {type: array, items: {type: string}}
    Object: {type: object}
    Objects: {type: array, items: {type: object}}
    Labels: {type: object, additionalProperties: {type: string}}
    LabelSets: {type: array, items: {$ref: '#/components/schemas/Labels'}}
    Yaml:
      type: object
      properties:
        yaml: {type: string}
    Sample: {type: array, description: Unix seconds and value., prefixItems: [{type: number}, {type: string}]}
    HistogramSample: {type: array, prefixItems: [{type: number}, {$ref: '#/components/schemas/Histogram'}]}
    Histogram:
      type: object
      properties:
        count: {type: string}
        sum: {type: string}
        buckets: {type: array, items: {$ref: '#/components/schemas/Bucket'}}
    Bucket: {type: array, description: 'Boundary rule, lower bound, upper bound, count.'}
    Series:
      type: object
      properties:
        metric: {$ref: '#/components/schemas/Labels'}
        value: {$ref: '#/components/schemas/Sample'}
        values: {type: array, items: {$ref: '#/components/schemas/Sample'}}
        histogram: {$ref: '#/components/schemas/HistogramSample'}
        histograms: {type: array, items: {$ref: '#/components/schemas/HistogramSample'}}
    SeriesList: {type: array, items: {$ref: '#/components/schemas/Series'}}
    QueryValue: {anyOf: [{$ref: '#/components/schemas/SeriesList'}, {$ref: '#/components/schemas/Sample'}]}
    QueryResult:
      type: object
      properties:
        resultType: {type: string, enum: [vector, matrix, scalar, string]}
        result: {$ref: '#/components/schemas/QueryValue'}
        stats: {type: object}
    Exemplar:
      type: object
      properties:
        labels: {$ref: '#/components/schemas/Labels'}
        value: {type: string}
        timestamp: {type: number}
    SeriesExemplars:
      type: object
      properties:
        seriesLabels: {$ref: '#/components/schemas/Labels'}
        exemplars: {type: array, items: {$ref: '#/components/schemas/Exemplar'}}
    Exemplars: {type: array, items: {$ref: '#/components/schemas/SeriesExemplars'}}
    Metadata:
      type: object
      properties:
        type: {type: string}
        help: {type: string}
        unit: {type: string}
        metric: {type: string}
        target: {$ref: '#/components/schemas/Labels'}
    MetadataList: {type: array, items: {$ref: '#/components/schemas/Metadata'}}
    MetadataByMetric: {type: object, additionalProperties: {$ref: '#/components/schemas/MetadataList'}}
    Target:
      type: object
      properties:
        discoveredLabels: {$ref: '#/components/schemas/Labels'}
        labels: {$ref: '#/components/schemas/Labels'}
        scrapePool: {type: string}
        scrapeUrl: {type: string}
        globalUrl: {type: string}
        health: {type: string, enum: [up, down, unknown]}
        lastError: {type: string}
        lastScrape: {type: string, format: date-time}
        lastScrapeDuration: {type: number}
        scrapeInterval: {type: string}
        scrapeTimeout: {type: string}
        scrapers: {$ref: '#/components/schemas/Objects'}
    Targets:
      type: object
      properties:
        activeTargets: {type: array, items: {$ref: '#/components/schemas/Target'}}
        droppedTargets: {type: array, items: {$ref: '#/components/schemas/Target'}}
        droppedTargetCounts: {type: object}
    ScrapePools:
      type: object
      properties:
        scrapePools: {$ref: '#/components/schemas/Texts'}
    RelabelStep:
      type: object
      properties:
        rule: {type: object}
        output: {$ref: '#/components/schemas/Labels'}
        keep: {type: boolean}
    RelabelSteps:
      type: object
      properties:
        steps: {type: array, items: {$ref: '#/components/schemas/RelabelStep'}}
    Alert:
      type: object
      properties:
        labels: {$ref: '#/components/schemas/Labels'}
        annotations: {$ref: '#/components/schemas/Labels'}
        state: {type: string}
        activeAt: {type: string, format: date-time}
        keepFiringSince: {type: string, format: date-time}
        value: {type: string}
    Alerts:
      type: object
      properties:
        alerts: {type: array, items: {$ref: '#/components/schemas/Alert'}}
    Rule:
      type: object
      properties:
        type: {type: string, enum: [alerting, recording]}
        name: {type: string}
        query: {type: string}
        labels: {$ref: '#/components/schemas/Labels'}
        annotations: {$ref: '#/components/schemas/Labels'}
        duration: {type: number}
        keepFiringFor: {type: number}
        state: {type: string}
        alerts: {$ref: '#/components/schemas/AlertList'}
        health: {type: string, enum: [ok, err, unknown]}
        lastError: {type: string}
        lastEvaluation: {type: string, format: date-time}
        evaluationTime: {type: number}
    AlertList: {type: [array, 'null'], items: {$ref: '#/components/schemas/Alert'}}
    RuleGroup:
      type: object
      properties:
        name: {type: string}
        file: {type: string}
        rules: {type: array, items: {$ref: '#/components/schemas/Rule'}}
        interval: {type: number}
        limit: {type: integer}
        lastEvaluation: {type: string, format: date-time}
        evaluationTime: {type: number}
    Rules:
      type: object
      properties:
        groups: {type: array, items: {$ref: '#/components/schemas/RuleGroup'}}
        groupNextToken: {type: string}
    Alertmanager:
      type: object
      properties:
        url: {type: string}
    Alertmanagers:
      type: object
      properties:
        activeAlertmanagers: {type: array, items: {$ref: '#/components/schemas/Alertmanager'}}
        droppedAlertmanagers: {type: array, items: {$ref: '#/components/schemas/Alertmanager'}}
    Notification:
      type: object
      properties:
        text: {type: string}
        date: {type: string, format: date-time}
        active: {type: boolean}
    Notifications: {type: array, items: {$ref: '#/components/schemas/Notification'}}
    AuditTrail:
      type: object
      properties:
        total: {type: integer, description: Number of all entries that match.}
        entries:
          type: array
          description: Newest first.
          items:
            type: object
            properties:
              id: {type: string}
              revision: {type: integer}
              at: {type: integer, description: Unix milliseconds.}
              until: {type: integer, description: Time of the last change in Unix milliseconds.}
              count: {type: integer, description: Number of the requests or attempts.}
              node: {type: string}
              who: {type: string}
              address: {type: string}
              tenant: {type: string}
              action: {type: string}
              what: {type: string}
              change: {type: string, description: The id of a deletion or a rewrite.}
              series: {type: [integer, 'null']}
              result: {type: string, enum: [done, failed, refused, unfinished]}
              why: {type: string}
