# Prometheus for a Larder cluster: finds the nodes by the DNS name that they share, scrapes each, and evaluates rules/.
#
# It must know no node by address: nodes come, go and change theirs, and a name with one A record for each of them (a
# service of docker/compose.yml, a headless service of Kubernetes) is all that stays. The job's name, `larder`, stands
# in the rules, too. One job is one cluster: what is added up "by job" is added up over its nodes. For a second cluster
# add a job whose name begins with `larder`, such as larder-sessions.
#
# Alerts are evaluated and shown at /alerts; to have them sent, add an `alerting` section with your Alertmanager.

global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules/*.yml

scrape_configs:
  - job_name: larder
    dns_sd_configs:
      - names: [larder]
        type: A
        # The parameter metrics-port.
        port: 9121
        refresh_interval: 10s
