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
  - Learn:
      - Your first cluster: first-cluster.md
      - The playground: playground.md
      - Open the playground: playground/index.html
      - Why a majority: majority.md
      - Everyday commands: guide.md
      - A Kubernetes control plane in HA: kubernetes.md
      - Drills for the CKA exam: drills.md
      - Read the code: read-the-code.md
  - Tasks on any etcd:
      - I deleted something: undo.md
      - etcd does not start: does-not-start.md
      - What is wrong: doctor.md
      - What fills the database: du.md
      - Backups: backups.md
      - Opening a backup: open.md
      - Watch any cluster: view.md
      - The Python client: client.md
      - An etcd in your tests: testing.md
  - Running miniraft:
      - Inside your program: embed.md
      - Docker: docker.md
      - On Kubernetes, with Helm: helm.md
      - Members by hand: members.md
      - In etcd's place: in-etcds-place.md
      - Moving from etcd, and back: from-etcd.md
      - Certificates: certificates.md
      - Monitoring: monitoring.md
      - Who does it: top.md
      - Automatic defragmentation: defragment.md
      - Upgrade: upgrade.md
  - Reference:
      - Glossary: glossary.md
      - Error messages: errors.md
      - The JSON API: json-api.md
      - Limits: limits.md
      - What differs from etcd: differences.md
      - Failures and guarantees: reliability.md
      - What the client guarantees: client-guarantees.md
      - Measurements: measurements.md
      - What was run: what-was-run.md
      - Reference of the client: reference/client.md
      - Flags of miniraft: reference/flags.md
      - etcdctl-py: reference/etcdctl-py.md
      - etcdutl-py: reference/etcdutl-py.md
      - Local clusters, gateway, certificates: reference/cluster.md
      - Metrics: reference/metrics.md
      - Environment variables: reference/environment.md
  - The project:
      - How miniraft is built: architecture.md
      - How it is tested: how-it-is-tested.md
      - Working on miniraft: contributing.md
