"""Sorts texts by the subject whose embedding is nearest. Needs: pip install huggingface_hub onnxruntime 'tokenizers>=1'"""

from typing import Any

import numpy as np
import onnxruntime
import pyarrow as pa
from huggingface_hub import hf_hub_download
from tokenizers import Padding, Tokenizer, Truncation

# all-MiniLM-L6-v2 of Sentence Transformers, under the Apache License 2.0, converted to ONNX
MODEL = "Xenova/all-MiniLM-L6-v2"
SUBJECTS = {"billing": "payments, invoices and refunds", "delivery": "shipping of a parcel", "account": "login and passwords"}
TEXTS_AT_ONCE, TOKENS_MAX = 32, 256


class Subject:
    def __init__(self) -> None:
        self.tokenizer = Tokenizer.from_file(hf_hub_download(MODEL, "tokenizer.json")).compile()
        self.model = onnxruntime.InferenceSession(hf_hub_download(MODEL, "onnx/model.onnx"))
        self.subjects = self.embed(list(SUBJECTS.values()))

    def embed(self, texts: list[str]) -> Any:
        tokens = self.tokenizer.encode_batch(texts, padding=Padding(), truncation=Truncation(TOKENS_MAX))
        ids, mask = np.array([text.ids for text in tokens]), np.array([text.attention_mask for text in tokens])
        vectors = self.model.run(None, {"input_ids": ids, "attention_mask": mask, "token_type_ids": np.zeros_like(ids)})[0]
        sums = (vectors * mask[:, :, None]).sum(axis=1)
        return sums / np.linalg.norm(sums, axis=1, keepdims=True)

    def __call__(self, texts: pa.Array) -> list[str]:
        parts = (texts[start : start + TEXTS_AT_ONCE].to_pylist() for start in range(0, len(texts), TEXTS_AT_ONCE))
        return [list(SUBJECTS)[nearest] for part in parts for nearest in (self.embed(part) @ self.subjects.T).argmax(axis=1)]
