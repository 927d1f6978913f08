"""What clients notice of faults, on raftd and on etcd: ``make failover``."""
