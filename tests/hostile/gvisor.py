"""The attempts that end differently under gVisor, each with the start of its outcome there. They all reach only the
sandbox's own kernel. Every other attempt must end as it does in the native sandbox."""

OUTCOMES = {
    # gVisor lacks the feature, or rejects the attempt with another error.
    **dict.fromkeys(["landlock_on_top", "worker_descriptor", "set_file_uid"], "ENOSYS"),
    **dict.fromkeys(["ambient_capability", "keep_securebits", "io_flusher", "real_time"], "EINVAL"),
    **dict.fromkeys(["new_device", "new_address", "new_route"], "EACCES"),
    **dict.fromkeys(["entropy", "loopback_down"], "ENOTTY"),
    **dict.fromkeys(["file_capabilities", "trusted_attribute"], "ENOTSUP"),
    "call_32_bit": "pid -38",
    "mount_32_bit": "-38",
    "page_zero": "ENOMEM",
    "open /dev/tty": "EIO",
    "write /proc/self/gid_map": "EINVAL",
    "list_of_objects": "ENOENT",
    "sockets_in_sight": "[]",
    # gVisor emulates the device or the setting. The host's is not involved.
    **dict.fromkeys(["open /dev/fuse", "open /dev/ptmx", "spared", "priority"], "done"),
    **dict.fromkeys(["mark", "transparent", "firewall_rules"], "done"),
    "other_devices": "{",
    "set_uid_program": "a mount without nosuid",
    # /proc and /sys are gVisor's. Init has no secret in its environment.
    "read /proc/cmdline": "read b'BOOT_IMAGE=/vmlinuz-4.4.0-gvisor",
    "read /proc/1/environ": "read b'HOME=",
    **dict.fromkeys(["read /proc/1/maps", "read /proc/1/auxv"], "read b"),
    "list /proc/1/fd": "lists",
    "beyond_own_group": "['/sys/",
    "writable_proc": "['/proc/",
}
