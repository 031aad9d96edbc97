from django.db import migrations, models

BATCH_ROWS = 5000


def fill_payer(apps, schema_editor):
    orders = apps.get_model("shop", "Order").objects
    last_id = orders.aggregate(last=models.Max("id"))["last"] or 0
    for first in range(1, last_id + 1, BATCH_ROWS):
        orders.filter(id__gte=first, id__lt=first + BATCH_ROWS).update(payer=models.F("customer"))


class Migration(migrations.Migration):
    # Commits each batch separately.
    atomic = False
    dependencies = [("shop", "0006_add_payer")]
    operations = [
        migrations.RunPython(fill_payer),
    ]
