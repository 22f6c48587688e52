"""A client program that runs MongoDB transactions for ``splitbrain run append --client-program``.

Each key is a document with a list, to which transactions append. The protocol is described in
docs/reference/client-programs.md.
"""

import json
import sys

import pymongo
from pymongo.errors import PyMongoError

CONFLICT = 30  # error code: the transaction was rolled back
UNKNOWN = 13  # error code: the outcome is unknown


def transact(collection, session, steps):
    """Run the steps in one transaction, and return them with the values that were read."""
    results = []
    with session.start_transaction():
        for operation, key, value in steps:
            if operation == "append":
                push = {"$push": {"list": value}}
                collection.update_one({"_id": key}, push, upsert=True, session=session)
            else:
                document = collection.find_one({"_id": key}, session=session)
                value = document and document["list"]
            results.append([operation, key, value])
    return results


for line in sys.stdin:
    message = json.loads(line)
    request = message["body"]
    if request["type"] == "init":
        client = pymongo.MongoClient(f"mongodb://{request['address']}")
        collection, session = client.splitbrain.rows, client.start_session()
        reply = {"type": "init_ok"}
    else:
        try:
            reply = {"type": "txn_ok", "txn": transact(collection, session, request["txn"])}
        except PyMongoError as error:
            rolled_back = error.has_error_label("TransientTransactionError")
            code = CONFLICT if rolled_back else UNKNOWN
            reply = {"type": "error", "code": code, "text": str(error)}
    reply["in_reply_to"] = request["msg_id"]
    response = {"src": message["dest"], "dest": message["src"], "body": reply}
    sys.stdout.write(json.dumps(response) + "\n")
    sys.stdout.flush()
