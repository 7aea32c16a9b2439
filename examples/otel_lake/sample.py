"""Logs 100 orders with the OpenTelemetry SDK. An argument sets the number of the first order."""

import sys

from opentelemetry.exporter.otlp.proto.grpc.log_exporter import OTLPLogExporter
from opentelemetry.logs import SeverityNumber
from opentelemetry.sdk.logs import LoggerProvider
from opentelemetry.sdk.logs.export import BatchLogRecordProcessor
from opentelemetry.sdk.resources import Resource

provider = LoggerProvider(Resource.create({"service.name": "shop"}))
provider.add_log_record_processor(BatchLogRecordProcessor(OTLPLogExporter()))
logger = provider.get_logger("orders")

first = int(sys.argv[1]) if len(sys.argv) > 1 else 0
for order in range(first, first + 100):
    if order % 10:
        logger.emit(body="order shipped", severity_number=SeverityNumber.INFO, attributes={"order": order})
    else:
        logger.emit(body="payment failed", severity_number=SeverityNumber.ERROR, attributes={"order": order})
provider.shutdown()
