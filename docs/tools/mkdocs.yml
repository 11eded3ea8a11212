# The site that `make docs` builds, by zensical.
site_name: miniraft
site_description: A real, networked etcd in Python
docs_dir: docs  # in build/, prepared by build.py
site_dir: site
use_directory_urls: false  # so that the site also works from disk, except for the search
plugins: [search]
theme:
  name: material
  font: false  # load nothing from other sites
  icon: {logo: material/vector-triangle}
  favicon: icon.svg
  features: [content.code.copy, navigation.footer, navigation.sections, navigation.top, search.highlight, search.suggest]
  # Light or dark as set in the system, like the images.
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default, primary: indigo, accent: indigo}
    - {media: "(prefers-color-scheme: dark)", scheme: slate, primary: indigo, accent: indigo}
extra: {generator: false}
extra_css: [site.css]
markdown_extensions:
  - attr_list
  - tables
  - toc: {permalink: true}
  - pymdownx.highlight
  - pymdownx.superfences
nav:
  - Start: index.md
  - Install and connect: install.md
  - Learning:
      - Your first cluster: learning/first-cluster.md
      - The playground: learning/playground.md
      - Open the playground: playground/index.html
      - Everyday commands: learning/guide.md
      - Kubernetes high availability: learning/kubernetes.md
      - Drills for the CKA exam: learning/drills.md
  - Programming:
      - The Python client: programming/client.md
      - Client guarantees: programming/client-guarantees.md
      - Testing with pytest: programming/testing.md
      - Embedded etcd: programming/embed.md
  - Operating any etcd:
      - Disaster recovery: operating/recovery.md
      - Recovering deleted keys: operating/undo.md
      - etcd does not start: operating/does-not-start.md
      - Troubleshooting with doctor: operating/doctor.md
      - Disk usage and a full database: operating/du.md
      - Backups: operating/backups.md
      - Opening a backup: operating/open.md
      - Web UI: operating/view.md
  - Operating miniraft:
      - Docker: operating/docker.md
      - Helm chart: operating/helm.md
      - Repairs under Helm: operating/helm-repairs.md
      - Migrating from Bitnami's chart: operating/from-bitnami.md
      - Run a cluster and change its members: operating/members.md
      - Migrating from etcd: operating/from-etcd.md
      - Security: operating/security.md
      - TLS certificates: operating/certificates.md
      - Monitoring: operating/monitoring.md
      - Upgrading miniraft: operating/upgrade.md
  - Reference:
      - Glossary: reference/glossary.md
      - Error messages: reference/errors.md
      - Log messages: reference/log-messages.md
      - The JSON API: reference/json-api.md
      - Limits: reference/limits.md
      - Differences from etcd: reference/differences.md
      - Fault tolerance and guarantees: reference/reliability.md
      - Cluster membership: reference/membership.md
      - Latency, discovery and load balancers: reference/networking.md
      - The container image: reference/image.md
      - Changelog: changelog.md
      - Performance benchmarks: reference/measurements.md
      - Client API: reference/client.md
      - Commands: reference/commands/index.md
      - Server flags: reference/commands/flags.md
      - etcdctl-py: reference/commands/etcdctl-py.md
      - etcdutl-py: reference/commands/etcdutl-py.md
      - Metrics: reference/metrics.md
      - Environment variables: reference/environment.md
  - Internals:
      - Read the code: internals/read-the-code.md
      - Architecture: internals/architecture.md
      - Beyond the Raft paper: internals/beyond-the-paper.md
      - How it is tested: internals/how-it-is-tested.md
      - Notes for auditors: internals/for-auditors.md
      - Contributing: contributing.md
