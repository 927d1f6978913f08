"""The protocol of locks and elections, shared by the blocking and the asyncio client."""
