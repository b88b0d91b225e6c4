# The documentation site. "make docs" runs Hugo in the repository's root, to which these paths are relative.
title: LeaseMQ
publishDir: bin/docs
disableKinds: [taxonomy, term, section, rss, sitemap, robotsTXT, "404"]

# With these settings, the site works under any URL, and without a web server.
relativeURLs: true
uglyURLs: true

markup:
  goldmark:
    renderer: { unsafe: true } # some table cells contain <br>
    extensions:
      typographer: { disable: true }
      definitionList: false
  highlight: { style: github-dark }

module:
  mounts:
    - { source: docs/site/content, target: content }
    - { source: docs/site/layouts, target: layouts }
    - { source: docs/site/assets, target: assets }
    - { source: docs/images, target: assets/docs/images }
    - { source: .cache/docs/node_modules/minisearch/dist/es, target: assets/minisearch }
    - { source: .cache/docs/node_modules/stemmer, target: assets/stemmer }
    - { source: .cache/docs/node_modules/@mermaid-js/tiny/dist, target: assets/mermaid }
