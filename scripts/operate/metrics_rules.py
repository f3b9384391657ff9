"""For each alert: series under which it fires, and series just short of that. promtool plays them."""

import json
import re
import subprocess
from collections.abc import Callable

Curve = Callable[[int], int]
UP = {"build_info": "1x30"}
DISK = {'log_dir_capacity_bytes dir="/d"': "1000x30"}
THREE = {"brokers": "3x30"}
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
    ("DiskSlow", 'log_dir_late_ratio dir="/d"', "0.4x30", "0.09x30", THREE),
    ("DiskSlow", "brokers", "3x30", "1x30", {'log_dir_late_ratio dir="/d"': "0.4x30"}),
    ("FollowerSlow", 'follower_late_ratio follower="3"', "0.4x30", "0x28 0.4 0.4", THREE),
    ("FollowerSlow", 'follower_late_ratio follower="2"', "0.05x30", "0.7x30", {'follower_late_ratio follower="3"': "0.9x30", **THREE}),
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
# These alerts look at hours, so `stories` has their cases.
STORY_ALERTS = ["GroupLagGrowing", "GroupMembersGone"]
MINUTES = range(8 * 60)


def group(seconds: Curve | None, records: Curve, active: Curve = lambda _: 1, moves_at: int = len(MINUTES), name: str = "g") -> list[dict[str, str]]:
    """A group's series, from functions of the minute. Its coordinator may move, with a gap of two minutes."""
    curves = {"lag_seconds": seconds, "lag_records": records, "active": active}
    return [series(f'group_{metric} group="{name}",topic="t"', " ".join(str(curve(at)) if at in span else "stale" if at == span.stop else "_" for at in MINUTES), instance)
            for metric, curve in curves.items() if curve
            for instance, span in [("i", range(moves_at)), ("k", range(moves_at + 2, len(MINUTES)))] if span]


def bursts(every: int, takes: int) -> tuple[Curve, Curve]:
    """The lag in seconds and in records of a group that works off each burst before the next."""
    return lambda at: 60 * (at % every) * (at % every < takes), lambda at: 1000 * max(0, takes - at % every)


def since(minute: int, slope: int) -> Curve:
    return lambda at: slope * max(0, at - minute)


def stories() -> list[tuple[str, list[dict[str, str]], dict[str, tuple[int, int]]]]:
    """Eight hours of a group, and the first and the last minute in which each alert fires. The others never do."""
    slow, gone = (since(60, 30), since(60, 500)), (since(60, 60), since(60, 1000), lambda at: int(at < 60))
    growing, left = {"GroupLagGrowing": (96, MINUTES[-1])}, {"GroupMembersGone": (76, 419)}
    return [
        ("too slow", group(*slow), growing),
        ("too slow, and its coordinator moves", group(*slow, moves_at=85), growing),
        ("too slow for hourly bursts", group(since(0, 20), lambda at: 9000 * (at // 60 + 1) - 100 * at), {"GroupLagGrowing": (200, MINUTES[-1])}),
        ("steadily an hour behind", group(lambda _: 3600, lambda _: 9000), {}),
        ("catching up", group(lambda at: 50_000 - 60 * at, lambda at: 800 - at), {}),
        ("short bursts", group(*bursts(every=7, takes=6)), {}),
        ("bursts that take most of an hour", group(*bursts(every=60, takes=55)), {}),
        ("a burst that takes hours", group(*bursts(every=300, takes=240)), {}),
        ("rising traffic, read at once", group(lambda _: 2, since(0, 100)), {}),
        ("its members go", group(*gone), left),
        ("its members go, and its coordinator moves", group(*gone, moves_at=66), left),
        ("its members go, and its records have no timestamps", group(None, *gone[1:]), left),
        ("its members go, and only markers are left", group(lambda _: 0, lambda _: 3, gone[2]), {}),
        ("its members go, and the topic is quiet", group(lambda _: 0, lambda _: 0, gone[2]), {}),
        ("its members restart", group(lambda at: 60 * (at % 60) * (at % 60 < 10), lambda _: 50, lambda at: int(at % 60 >= 10)), {}),
        ("abandoned long ago", group(since(-9000, 60), since(-9000, 1000), lambda _: 0), {}),
        ("the groups with members leave the rest", group(*gone, name="(other)"), {}),
    ]


def story_test(story: str, inputs: list[dict[str, str]], fires: dict[str, tuple[int, int]]) -> dict[str, object]:
    """An alert may begin and end a minute earlier, because a range of Prometheus 3 lacks its first instant."""
    checks = []
    for name in STORY_ALERTS:
        firing = f'ALERTS{{alertname="Ringbolt{name}",alertstate="firing"}}'
        minutes = f"(sum(count_over_time({firing}[1d])) or vector(0))"
        truths = [(MINUTES[-1], f"{minutes} == bool 0")]
        if name in fires:
            first, last = fires[name]
            truths = [(first - 2, f"{minutes} == bool 0"), (first, f"count({firing})"), (last - 1, f"count({firing})"),
                      (MINUTES[-1], f"abs({minutes} - {last - first + 1}) <= bool 1")]
        checks += [{"expr": truth, "eval_time": f"{at}m", "exp_samples": [{"labels": "{}", "value": 1}]} for at, truth in truths]
    return {"name": story, "interval": "1m", "input_series": inputs, "promql_expr_test": checks}


def series(text, values, instance="i"):
    name, _, labels = text.partition(" ")
    prefix = "" if name.startswith(("up", "process_")) else "ringbolt_"
    return {"series": f'{prefix}{name}{{job="j",instance="{instance}",{labels}}}', "values": values.strip()}


def play(promtool, rules):
    """Checks the file `rules`, and returns the number of its alerts."""
    names = set(re.findall(r"alert: Ringbolt(\w+)", rules.read_text()))
    assert names == {case[0] for case in CASES} | set(STORY_ALERTS), "each alert needs a case"
    tests = [{
        "interval": "1m",
        "input_series": [series(*it) for it in {decides: values, **others}.items()],
        "promql_expr_test": [{"expr": f'count(ALERTS{{alertname="Ringbolt{name}",alertstate="firing"}})', "eval_time": "30m", "exp_samples": want}],
    } for name, decides, bad, good, others in CASES for values, want in [(bad, [{"labels": "{}", "value": 1}]), (good, [])]]
    file = rules.with_name("cases.yml")
    file.write_text(json.dumps({"rule_files": [rules.name], "tests": tests}))
    # Hours of all rules would take a minute.
    head, *alerts = re.split(r"(?m)^(?=  - alert: )", rules.read_text())
    some, long = rules.with_name("story-rules.yml"), rules.with_name("stories.yml")
    some.write_text(head + "".join(it for it in alerts if it.split()[2].removeprefix("Ringbolt") in STORY_ALERTS))
    long.write_text(json.dumps({"rule_files": [some.name], "tests": [story_test(*it) for it in stories()]}))
    for arguments in [("check", "rules", "--lint-fatal", rules), ("test", "rules", file, long)]:
        done = subprocess.run([promtool, *arguments], capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr
    return len(names)
