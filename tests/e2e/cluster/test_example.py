"""The application in `examples/photo-album`, which `make demo` shows."""

import pytest

from support import album


@pytest.mark.promise("a whole application, with an API, a queue, a table and a bucket")
def test_the_photo_album_is_deployed_used_and_deleted(cluster, name, tmp_path):
    album.deploy(cluster, name, tmp_path)
    assert "photos: 1, bytes: 69" in album.use(cluster, name)

    album.python(cluster, "-m", "awscli", "s3", "rm", "--recursive", f"s3://{name}-000000000000")
    stacks = cluster.client(service="cloudformation")
    stacks.delete_stack(StackName=name)
    stacks.get_waiter("stack_delete_complete").wait(StackName=name, WaiterConfig=album.OFTEN)
