"""A function with three typical problems, which `make demo` gives the console and `hearth why` to explain."""

import time

import boto3

PRICES = {"book": 12, "lamp": 40}
parameters = boto3.client("ssm")


def handler(event, context):
    print(f"order {event['order']}: {event['item']}")
    # An unknown item raises a KeyError.
    total = PRICES[event["item"]]
    if "coupon" in event:
        # The function's role lacks this permission.
        total -= int(parameters.get_parameter(Name=f"/coupons/{event['coupon']}")["Parameter"]["Value"])
    if event.get("invoice"):
        # 0.1 s of CPU, which takes much longer at 128 MB.
        done = time.process_time() + 0.1
        while time.process_time() < done:
            pass
    return {"order": event["order"], "total": total}
