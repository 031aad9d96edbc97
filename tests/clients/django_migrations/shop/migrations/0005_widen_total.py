from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("shop", "0004_widen_name")]
    operations = [
        migrations.AlterField("order", "total", models.BigIntegerField()),
    ]
