# first-start.yaml
name: first-start
profile: simple
datastore: sqlite
airgap_images: release
nodes:
  - {name: server-1, role: server, cut_first_start: any}
