"""For each alert: series under which it fires, and series just short of that. promtool plays them."""

import json
import re
import subprocess

UP = {"build_info": "1x30"}
DISK = {'log_dir_capacity_bytes dir="/d"': "1000x30"}
FREE = 'log_dir_usable_bytes dir="/d"'
GROUP = ' group="g",topic="t"'
# The alert, the series that decides, its bad and its good values by the minute, and other series.
CASES = [
    ("GroupStalled", "group_stalled_seconds" + GROUP, "0+60x30", "300x30", {"group_active" + GROUP: "1x30"}),
    ("GroupStalled", "group_active" + GROUP, "1 0 " * 16, "0x30", {"group_stalled_seconds" + GROUP: "0+60x30"}),
    ("LagUnknown", "group_sample_failures_total", "0+1x30", "0x20 3x10", {}),
    ("LimitReached", 'limit_hits_total limit="producers"', "0+1x30", "0x30", {}),
    ("CertificateExpiring", 'certificate_expiry_timestamp_seconds listener="L"', f"{13 * 86400}x30", f"{15 * 86400}x30", {}),
    ("UnderReplicated", "partitions_under_replicated", "1x30", "0x27 1x3", {}),
    ("UnderMinIsr", "partitions_under_min_isr", "1x30", "0x30", {}),
    ("IsrFlapping", "isr_shrinks_total", "0+1x30", "0x27 900x3", {}),
    ("BrokerDown", "brokers_fenced", "1x30", "0x27 1x3", {}),
    ("PartitionsOffline", "partitions_offline", "1x30", "0x30", {}),
    ("QuorumLost", "quorum_leader", "0x30", "1x30", UP),
    ("QuorumLost", "quorum_leader", "1x20 stale", "1x29 0", UP),
    ("LinkStalled", 'link_partitions_stalled link="l"', "1x30", "0x27 1x3", {}),
    ("MirrorFailed", 'link_mirrors_failed link="l"', "1x30", "0x30", {}),
    ("BucketFails", 'bucket_faults cause="denied"', "1x30", "0x27 1x3", {}),
    ("DiskFilling", FREE, "300-2x30", "100x30", DISK),
    ("DiskFull", FREE, "32x30", "60x30", DISK),
    ("DiskDead", 'log_dir_offline dir="/d"', "0x29 1", "0x30", {}),
    ("DiskStalled", 'log_dir_stalled dir="/d"', "0x27 1 0 0", "0x20 1 0x9", {}),
    ("DiskSlow", 'log_dir_probe_seconds dir="/d"', "0.5x30", "0.15x30", {f'log_dir_probe_seconds dir="/{it}"': "0.02x30" for it in "ef"}),
    ("BrokerCutOff", "partitions_resigned", "1x30", "0x29 1", {}),
    ("BrokerUnreached", "leader_handovers_total", "0x27 4x3", "0 4x29", {}),
    ("ElectionWaits", "replicas_awaiting_logs", "1x30", "0x29 1", {}),
    ("ReplicaDamaged", "replicas_damaged", "1x30", "0x28 1 1", {}),
    ("RecordsLost", "record_losses", "0x29 1", "1x20 0x9", {}),
    ("UnusedCopies", "unused_copies", "1x30", "0x27 1x3", {}),
    ("TransactionHangs", "transactions_late", "1x30", "0x29 1", {}),
    ("ClockWrong", "clock_timestamp_seconds", "40+60x30", "20+60x30", {}),
    ("DamageRepaired", "repairs_total", "0x20 1x9", "1x30", {}),
    ("DeviceErrors", "device_errors_total", "0x29 1", "0 5x29", {}),
    ("ShardSaturated", 'shard_cpu_seconds_total shard="0"', "0+58x30", "0+50x30", {}),
    ("ShardUnresponsive", "shards_unresponsive", "1x30", "0x29 1", {}),
    ("MemoryBudgetSpent", 'shard_held_bytes shard="0"', "95x30", "80x30", {"shard_budget_bytes": "100x30"}),
    ("NodeDown", "up", "1x9 0x20", "1x30", {"build_info": "1x9 stale"}),
    ("FilesRunningOut", "process_open_fds", "95x30", "80x30", {"process_max_fds": "100x30", **UP}),
]


def series(text, values):
    name, _, labels = text.partition(" ")
    prefix = "" if name.startswith(("up", "process_")) else "ringbolt_"
    return {"series": f'{prefix}{name}{{job="j",instance="i",{labels}}}', "values": values.strip()}


def play(promtool, rules):
    """Checks the file `rules`, and returns the number of its alerts."""
    names = set(re.findall(r"alert: Ringbolt(\w+)", rules.read_text()))
    assert names == {case[0] for case in CASES}, "each alert needs a case"
    tests = [{
        "interval": "1m",
        "input_series": [series(*it) for it in {decides: values, **others}.items()],
        "promql_expr_test": [{"expr": f'count(ALERTS{{alertname="Ringbolt{name}",alertstate="firing"}})', "eval_time": "30m", "exp_samples": want}],
    } for name, decides, bad, good, others in CASES for values, want in [(bad, [{"labels": "{}", "value": 1}]), (good, [])]]
    file = rules.with_name("cases.yml")
    file.write_text(json.dumps({"rule_files": [rules.name], "tests": tests}))
    for arguments in [("check", "rules", "--lint-fatal", rules), ("test", "rules", file)]:
        done = subprocess.run([promtool, *arguments], capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
    return len(names)
