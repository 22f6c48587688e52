"""The ``objects`` vocabulary for the sabotaged store. Each request is one transaction."""

import zlib

from msgspec.structs import replace

from splitbrain import Definite, ObjectPage, StoredObject


class ObjectMethods:
    def require(self, current, if_match=None, if_absent=False, if_none_match=None):
        if current is None:
            if if_match:
                raise Definite("no-such-key")
        elif if_absent or if_match not in (None, current.etag):
            raise Definite("precondition-failed")
        elif if_none_match == current.etag:
            raise Definite("not-modified")

    async def change(self, key, stored, **conditions):
        async def body(txn):
            self.require(txn.value(key), **conditions)
            await txn.put(key, stored)

        await self.transact(body)

    async def store_body(self, key, body, metadata, **conditions):
        etag = f'"{zlib.crc32(body):x}"'
        stored = StoredObject(etag=etag, size=len(body), metadata=metadata, body=body)
        await self.change(key, stored, **conditions)
        return etag

    put_object = store_body

    async def upload_object(self, key, parts, metadata, **conditions):
        return await self.store_body(key, b"".join(parts), metadata, **conditions)

    async def copy_object(self, key, source, **conditions):
        stored = await self.get(source)
        if stored is None:
            raise Definite("no-such-key")
        return await self.store_body(key, stored.body, stored.metadata, **conditions)

    async def get_object(self, key, byte_range=None, **conditions):
        stored = await self.get(key)
        if stored is None:
            return None
        self.require(stored, **conditions)
        first, last = byte_range or (0, stored.size)
        if byte_range and first >= stored.size:
            raise Definite("invalid-range")
        return replace(stored, body=stored.body[first : last + 1])

    head_object = get_object

    async def delete_object(self, key, **conditions):
        await self.change(key, None, **conditions)

    async def put_object_partly(self, key, body, metadata):
        await self.get(key)

    upload_and_abort = put_object_partly
    upload_with_resends = upload_object

    async def copy_onto_itself(self, key, metadata):
        await self.copy_object(key, key)

    async def get_object_tail(self, key, start):
        stored = await self.get(key)
        if stored and start >= stored.size:
            raise Definite("invalid-range")
        return stored and replace(stored, body=stored.body[start:])

    async def delete_object_batch(self, prefix, names):
        for name in names:
            await self.delete_object(prefix + name)

    async def list_objects(self, prefix, delimiter, start_after, page_size, token):
        entries = {}
        for key, stored in await self.transact(lambda txn: txn.scan(prefix, prefix + "\uffff")):
            end = key.find(delimiter, len(prefix)) if delimiter else -1
            if end >= 0:
                key, stored = key[: end + 1], None
            if key > (token or start_after or ""):
                entries[key] = stored
        keys = list(entries)[:page_size]
        return ObjectPage(
            objects=[(key, entries[key]) for key in keys if entries[key]],
            prefixes=[key for key in keys if not entries[key]],
            token=keys[-1] if len(keys) < len(entries) else None,
        )
