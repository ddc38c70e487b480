"""What counts as a broken promise."""

from load import Sample
from report import broken_by, is_failure, record_bounds

LOST = "500 ServiceException: The execution environment was lost"


def sample(stream, kind, start=100.0):
    return Sample(stream, start, start + 0.1, "g1", kind)


def broken(failed, **lost):
    window = {
        "fault": "f",
        "at": 100.0,
        "healed_after_s": 1.0,
        "died": [],
        "leader_lost": False,
        "worker_lost": False,
        **lost,
    }
    return broken_by(window, failed, 1.0)


def test_only_the_stream_that_exceeds_its_limit_may_be_throttled():
    throttled = "429 TooManyRequestsException"
    assert not is_failure(sample("quota", throttled))
    assert all(is_failure(sample(stream, throttled)) for stream in ("warm", "rust", "cold"))


def test_a_lost_leader_fails_no_invocation():
    assert not broken([], leader_lost=True)
    assert len(broken([sample("cold", "429 TooManyRequestsException")], leader_lost=True)) == 1


def test_a_lost_worker_fails_what_it_was_running_and_says_so():
    assert not broken([sample("warm", LOST, 99.9), sample("quota", LOST, 100.2)], worker_lost=True)
    assert len(broken([sample("warm", LOST, 100.6)], worker_lost=True)) == 1
    assert len(broken([sample("warm", "503 ServiceUnavailableException: later")], worker_lost=True)) == 1


def test_the_bill_has_every_response_and_at_most_the_calls_without_one():
    kinds = ["ok", "ok", LOST, "not sent: connection ConnectionRefusedError", "429 TooManyRequestsException"]
    samples = [sample("quota", kind) for kind in kinds]
    assert record_bounds("bill", samples, []) == (2, 3)
    assert record_bounds("bill", samples, [{"fault": "kill -9 worker", "at": 100.2}]) == (0, 3)


def test_a_lost_disk_costs_only_the_records_of_the_window():
    samples = [sample("quota", "ok", start) for start in (50.0, 89.0, 95.0, 120.0)]
    for kind in ("bill", "metrics", "logs"):
        assert record_bounds(kind, samples, [{"fault": "worker lost with its disk", "at": 100.0}]) == (3, 4)
