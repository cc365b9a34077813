# Installs k3s from a local binary, one node after the other.
- name: Install k3s
  hosts: k3s_cluster
  serial: 1
  gather_facts: false
  vars:
    ansible_pipelining: true
    ansible_python_interpreter: /usr/bin/python3
    token: only-for-this-example
    api_endpoint: "{{ hostvars[groups['server'][0]].ansible_host }}"
    is_first: "{{ inventory_hostname == groups['server'][0] }}"
    role: "{{ 'server' if inventory_hostname in groups['server'] else 'agent' }}"
  tasks:
    - name: Copy the binary
      ansible.builtin.copy: {src: "{{ k3s_binary }}", dest: /usr/local/bin/k3s, mode: "0755"}

    - name: Create the folder of the configuration
      ansible.builtin.file: {path: /etc/rancher/k3s, state: directory, mode: "0755"}

    - name: Write the configuration
      ansible.builtin.copy:
        dest: /etc/rancher/k3s/config.yaml
        mode: "0600"
        content: |
          token: {{ token }}
          {{ 'cluster-init: true' if is_first | bool else 'server: https://' ~ api_endpoint ~ ':6443' }}

    - name: Write the unit
      ansible.builtin.copy:
        dest: /etc/systemd/system/k3s.service
        mode: "0644"
        content: |
          [Unit]
          Wants=network-online.target
          After=network-online.target

          [Service]
          Type=notify
          ExecStart=/usr/local/bin/k3s {{ role }}
          Delegate=yes
          KillMode=process
          Restart=always
          RestartSec=5
          TimeoutStartSec=0

          [Install]
          WantedBy=multi-user.target

    - name: Start k3s
      ansible.builtin.systemd: {name: k3s, state: restarted, enabled: true, daemon_reload: true}
