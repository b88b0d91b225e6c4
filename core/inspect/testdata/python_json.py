"""Writes python_json.jsonl: texts, each with the bodies that Python's json module makes of it."""
import json

TEXTS = [
    "Jörg Müller", "Ærøskøbing ŁÓDŹ", "Дмитрий Σίσυφος", "山田 太郎", "parcel 📦🎉 for Zoë", "𐐀𐐨 Deseret",
    'Dwayne "The Rock" Johnson', "C:\\new\\table\\", "CORP\\nancy", "\\\\host\\u00f6", "https://example.com/a?b=1&c=<2>",
    "Hauptstraße 5\n50667 Köln", "a\tb\r\nc", "x\b\f\x00\x1f\x7fy", "line\u2028separator",
]

for text in TEXTS:
    bodies = []
    for options in ({}, {"ensure_ascii": False}, {"indent": 2}):
        order = json.dumps({"customer": text, "id": 1}, **options)
        envelope = json.dumps({"Type": "Notification", "Message": order}, **options)
        attribute = json.dumps({"Message": "", "MessageAttributes": {"order": {"Type": "String", "Value": order}}}, **options)
        event = json.dumps({"Records": [{"body": envelope}]}, **options)
        bodies += [order, envelope, attribute, event]
    print(json.dumps({"text": text, "bodies": bodies}))
