"""Checks point-in-time recovery after the faults: restores to random seconds must equal what the writers know."""

import bisect
import json
import random
import threading
import time

from registers import create_table, dynamodb

NAME, RESTORES = "history", 50
RESTORE = "RestoreTableToPointInTime"
WRITERS, ITEMS_OF_WRITER = 2, 8
INDEX = {
    "IndexName": "by-turn",
    "KeySchema": [{"AttributeName": "turn", "KeyType": "HASH"}],
    "Projection": {"ProjectionType": "KEYS_ONLY"},
}


class Writer:
    """It alone writes its items, one request at a time. So the table has one of its states at any time."""

    def __init__(self, number):
        self.ids, self.counter = [f"{number}-{n}" for n in range(ITEMS_OF_WRITER)], f"{number}-counter"
        # Each state with the times between which it began.
        self.states, self.sent, self.acknowledged = [{}], [0], [0]

    def write(self, endpoints, stop):
        """Repeats a transaction until it is known to be applied. Its condition lets that happen only once."""
        turn, state, actions = len(self.states), dict(self.states[-1]), []
        for id in [self.counter, *random.sample(self.ids, random.randint(1, 3))]:
            if id != self.counter and random.random() < 0.3:
                state.pop(id, None)
                actions.append({"Delete": {"TableName": NAME, "Key": {"id": {"S": id}}}})
            else:
                state[id] = {"id": {"S": id}, "turn": {"N": str(turn)}}
                actions.append({"Put": {"TableName": NAME, "Item": state[id]}})
        actions[0]["Put"] |= {
            "ConditionExpression": "attribute_not_exists(id) OR turn < :turn",
            "ExpressionAttributeValues": {":turn": {"N": str(turn)}},
        }
        self.states.append(state)
        self.sent.append(time.time())
        while not stop.wait(0.1):
            answer = dynamodb(random.choice(endpoints), "TransactWriteItems", TransactItems=actions)
            if answer.status == 200 or b"ConditionalCheckFailed" in answer.body:
                return self.acknowledged.append(time.time())

    def possible_states(self, second):
        return self.states[bisect.bisect(self.acknowledged, second) - 1 : bisect.bisect(self.sent, second)]


class ExpiringWriter(Writer):
    """It writes an item whose time to live has passed, and waits until the cluster has deleted it."""

    def write(self, endpoints, stop):
        key = {"id": {"S": self.counter}}
        item, now = {**key, "expires": {"N": str(int(time.time()))}}, time.time()
        self.states += [{self.counter: item}, {}]
        self.sent += [now, now]
        while not stop.wait(0.1):
            if dynamodb(random.choice(endpoints), "PutItem", TableName=NAME, Item=item).status == 200:
                self.acknowledged.append(time.time())
                break
        while not stop.wait(0.5):
            asked = time.time()
            answer = dynamodb(random.choice(endpoints), "GetItem", TableName=NAME, Key=key, ConsistentRead=True)
            if answer.status == 200 and "Item" not in json.loads(answer.body):
                self.acknowledged.append(time.time())
                return stop.wait(10)
            if answer.status == 200:
                self.sent[-1] = asked


class Recovery:
    def __init__(self, endpoints):
        self.endpoints, self.threads = endpoints, []
        self.writers = [*map(Writer, range(WRITERS)), ExpiringWriter(WRITERS)]

    def call(self, operation, **members):
        answer = dynamodb(self.endpoints[0], operation, 60, **members)
        assert answer.status == 200, (operation, answer.kind, answer.body)
        return json.loads(answer.body)

    def prepare(self):
        created = create_table(self.endpoints[0], NAME)
        setting = {"PointInTimeRecoveryEnabled": True}
        self.call("UpdateContinuousBackups", TableName=NAME, PointInTimeRecoverySpecification=setting)
        expiry = {"Enabled": True, "AttributeName": "expires"}
        self.call("UpdateTimeToLive", TableName=NAME, TimeToLiveSpecification=expiry)
        self.begun = time.time()
        return created

    def start(self, stop):
        def write(writer):
            while not stop.is_set():
                writer.write(self.endpoints, stop)

        self.threads = [threading.Thread(target=write, args=[one]) for one in self.writers]
        self.threads.append(threading.Thread(target=self.disturb, args=[stop]))
        for thread in self.threads:
            thread.start()

    def disturb(self, stop):
        """Changes an index, and starts restores that the faults interrupt. Each request may fail."""
        turn = {"AttributeDefinitions": [{"AttributeName": "turn", "AttributeType": "N"}]}
        while not stop.wait(15):
            endpoint = random.choice(self.endpoints)
            change = random.choice([{"Create": INDEX}, {"Delete": {"IndexName": INDEX["IndexName"]}}])
            dynamodb(endpoint, "UpdateTable", TableName=NAME, GlobalSecondaryIndexUpdates=[change], **turn)
            dynamodb(endpoint, RESTORE, **self.restore(self.random_second()))

    def join(self):
        for thread in self.threads:
            thread.join()

    def random_second(self):
        return random.randrange(int(self.begun) + 2, int(time.time()))

    def restore(self, second):
        return {
            "SourceTableName": NAME,
            "TargetTableName": f"at-{second}-{random.getrandbits(32)}",
            "RestoreDateTime": second,
        }

    def start_restore(self, deadline):
        """Waits while the account has its 50 restores in progress, which include those that a fault interrupted."""
        request = self.restore(self.random_second())
        while b"LimitExceededException" in (answer := dynamodb(self.endpoints[0], RESTORE, 60, **request)).body:
            assert time.monotonic() < deadline, "the earlier restores do not end"
            time.sleep(0.5)
        assert answer.status == 200, (answer.kind, answer.body)

    def check(self):
        """Returns the number of restored tables, and the promises that they break."""
        broken, deadline = [], time.monotonic() + 120
        for _ in range(RESTORES):
            self.start_restore(deadline)
        pages = [self.call("ListTables")]
        while start := pages[-1].get("LastEvaluatedTableName"):
            pages.append(self.call("ListTables", ExclusiveStartTableName=start))
        tables = [name for page in pages for name in page["TableNames"] if name.startswith("at-")]
        for name in tables:
            while self.call("DescribeTable", TableName=name)["Table"]["TableStatus"] != "ACTIVE":
                assert time.monotonic() < deadline, f"the restore of {name} does not end"
                time.sleep(0.1)
            items = {one["id"]["S"]: one for one in self.call("Scan", TableName=name, ConsistentRead=True)["Items"]}
            for writer in self.writers:
                own = {id: one for id, one in items.items() if id in (writer.counter, *writer.ids)}
                if own not in writer.possible_states(int(name.split("-")[1])):
                    broken.append(f"the restored table {name} has a state that the table did not have then: {own}")
        return len(tables), broken
