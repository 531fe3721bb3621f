"""Documents in LlamaIndex's document store. All documents are the fields of one hash."""

import caller
from llama_index.core import Document
from llama_index.storage.docstore.redis import RedisDocumentStore
from llama_index.storage.kvstore.redis import RedisKVStore

store = RedisDocumentStore(RedisKVStore(redis_uri=caller.URL))


def add_document(number, *words):
    document = Document(text=" ".join(words), metadata={"file_name": f"article_{number}.txt"})
    store.add_documents([document])
    return store.get_document(document.doc_id).doc_id


caller.serve(add_document)
