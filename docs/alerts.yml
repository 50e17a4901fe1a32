# Alerts for a Ringstead cluster: name this file in Prometheus' `rule_files`.
# Every proxy shows the whole cluster, so these also fire for a machine that is dead.
groups:
  - name: ringstead
    rules:
      - alert: RingsteadRequestsFail
        expr: max(ringstead_cluster_status) == 3
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Clients' requests fail
          description: The first line of `ringstead status` says which, and what to do.
      - alert: RingsteadFewerCopies
        expr: max(ringstead_cluster_status) == 2
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Some data has fewer copies than it should
          description: The first line of `ringstead status` says what must not be stopped now.
      - alert: RingsteadDeviceDown
        expr: max by (node, device) (ringstead_cluster_device_up) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }}/{{ $labels.device }} is down"
          description: No proxy reaches it. Start it, or take it out of the ring if it is gone for good.
      - alert: RingsteadDeviceTakesNoWrites
        expr: ringstead_device_fenced == 1 or ringstead_device_full == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.device }} of {{ $labels.instance }} takes no writes"
          description: It is fenced or full; `ringstead device list` says why.
      - alert: RingsteadRingNotFollowed
        expr: ringstead_ring_followed == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} can't follow the ring"
          description: "`ringstead status` there says why. Until it does, no ring change is completed."
      - alert: RingsteadDaemonBehind
        expr: ringstead_daemon_oldest_seconds > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.daemon }} of {{ $labels.instance }} is more than an hour behind"
          description: A device is down, full or fenced, the daemon is paused, or an event target or an inventory's destination fails.
      - alert: RingsteadFullWithinAWeek
        expr: predict_linear(ringstead_cluster_room_bytes[1d], 7 * 86400) < 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The first disk is full within a week
          description: Add devices, or delete data.
      - alert: RingsteadCertificateExpires
        expr: ringstead_proxy_certificate_expiry_time_seconds - time() < 14 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ $labels.worker }} at {{ $labels.instance }} expires within two weeks"
          description: Renew it, and send the proxy SIGHUP.
