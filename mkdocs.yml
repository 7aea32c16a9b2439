# The manual's site: `make docs`.
site_name: Moldau
site_description: A streaming platform in Python that speaks the Apache Kafka protocol
dev_addr: 127.0.0.1:8800 # the tutorials use 8000 and 8080
strict: true
validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn
hooks: [tools/manual/site_hooks.py]
extra_css: [theme/manual.css]

theme:
  name: material
  font: false # the site loads nothing from other hosts
  logo: images/icon.svg
  favicon: images/icon.svg
  features: [content.code.copy, navigation.footer, navigation.tabs, navigation.top, search.highlight, toc.follow]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: custom
      accent: custom
      toggle: { icon: material/weather-night, name: Dark colours }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: custom
      accent: custom
      toggle: { icon: material/weather-sunny, name: Light colours }

plugins:
  - search:
      separator: '[\s\-,:=\[\]()"`/.]+' # so that `group_by` finds `Stream.group_by`

markdown_extensions:
  - pymdownx.highlight: { pygments_lang_class: true }
  - pymdownx.magiclink
  - pymdownx.superfences
  - toc: { permalink: true }

nav:
