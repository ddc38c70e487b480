"""An upgrade from the image OLD_IMAGE. The client must reach the addresses of Services, as it does in `cluster`."""

import os

from chart import PORT, Load, Release
from support.harness import collected_if
from writes import Writes

OLD_IMAGE = os.environ.get("OLD_IMAGE")


@collected_if(OLD_IMAGE)
def test_old_and_new_pods_serve_together():
    release = Release()
    try:
        repository, _, tag = OLD_IMAGE.rpartition(":")
        release.install("--set-string", f"image.repository={repository},image.tag={tag}")
        images = lambda: {pod["spec"]["containers"][0]["image"] for pod in release.pods("storage")}
        assert images() == {OLD_IMAGE}

        # A forwarded port would end with its pod.
        address = release.get("service", "hearth")["spec"]["clusterIP"]
        with Writes({**release.client_environment(), "AWS_ENDPOINT_URL": f"http://{address}:{PORT}"}) as writes:
            load = Load(release)
            writes.wait_for_more()
            release.reset()
            writes.wait_for_more()
            done, failed, log = load.end()

        print(f"upgrade from {OLD_IMAGE}: {done} invocations, {failed} failed")
        assert OLD_IMAGE not in images()
        assert done > 100 and failed == 0, log
        # The database's primary is replaced too. Its lease lasts 20 s.
        assert writes.check() < 18
    finally:
        release.delete()
