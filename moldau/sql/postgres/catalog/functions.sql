-- Defines the functions of PostgreSQL that dashboards use and DuckDB lacks.

-- Formats one field of a to_char pattern, such as YYYY. The result is NULL if the field is not supported.
CREATE MACRO pg_time_field(moment, field) AS CASE
    WHEN field IN ('YYYY', 'yyyy') THEN lpad(year(moment)::TEXT, 4, '0')
    WHEN field IN ('IYYY', 'iyyy') THEN lpad(isoyear(moment)::TEXT, 4, '0')
    WHEN field IN ('YY', 'yy') THEN strftime(moment, '%y')
    WHEN field IN ('Q', 'q') THEN quarter(moment)::TEXT
    WHEN field IN ('MM', 'mm') THEN strftime(moment, '%m')
    WHEN field IN ('IW', 'iw') THEN strftime(moment, '%V')
    WHEN field IN ('DD', 'dd') THEN strftime(moment, '%d')
    WHEN field IN ('HH24', 'hh24') THEN strftime(moment, '%H')
    WHEN field IN ('HH12', 'hh12', 'HH', 'hh') THEN strftime(moment, '%I')
    WHEN field IN ('MI', 'mi') THEN strftime(moment, '%M')
    WHEN field IN ('SS', 'ss') THEN strftime(moment, '%S')
    WHEN field IN ('MS', 'ms') THEN strftime(moment, '%g')
    WHEN field IN ('US', 'us') THEN strftime(moment, '%f')
    WHEN field IN ('AM', 'PM') THEN strftime(moment, '%p')
    WHEN field = 'Mon' THEN strftime(moment, '%b')
    WHEN field = 'MON' THEN upper(strftime(moment, '%b'))
    WHEN field = 'Month' THEN rpad(monthname(moment), 9, ' ')
    WHEN field = 'FMMonth' THEN monthname(moment)
    WHEN field = 'Dy' THEN strftime(moment, '%a')
    WHEN field = 'Day' THEN rpad(dayname(moment), 9, ' ')
    WHEN field = 'FMDay' THEN dayname(moment)
    WHEN field = 'FMDD' THEN day(moment)::TEXT
    WHEN regexp_full_match(field, '".*"|[^A-Za-z"\\]') THEN trim(field, '"') END;

-- Splits a pattern into fields. SSSS and DDD are not supported, but they must not be read as shorter fields.
CREATE MACRO pg_time_fields(pattern) AS regexp_extract_all(pattern,
    '(?is)"[^"\\]*"|(FM)?([IY]YYY|YY|Q|Month|Mon|M[MIS]|IW|DDD?|Da?y|HH(24|12)?|SSSS|[SU]S|[AP]M|[a-z]+)|.');

-- The value is passed in a list, because the body of a lambda cannot contain a subquery.
CREATE MACRO to_char(value, pattern) AS CASE
    WHEN value IS NULL OR coalesce(pattern, '') = '' THEN NULL
    WHEN typeof(value) !~ '^(DATE|TIMESTAMP)' OR coalesce(year(TRY_CAST(value AS TIMESTAMP)), 0) NOT BETWEEN 1 AND 9999
        THEN error('to_char supports only dates and timestamps of the years 1 to 9999; use format or strftime')
    ELSE list_transform([TRY_CAST(value AS TIMESTAMP)], lambda pg_moment: array_to_string(list_transform(
        pg_time_fields(pattern), lambda pg_field: coalesce(pg_time_field(pg_moment, pg_field),
            error('to_char does not support ' || pg_field || '; use strftime, or put text in double quotes'))), ''))[1]
    END;

-- The remainder is taken twice, because it is negative for a time before the origin.
CREATE MACRO pg_bin_start(stride, source, origin) AS source - to_microseconds(if(
    year(stride) <> 0 OR month(stride) <> 0 OR epoch_us(stride) <= 0,
    error('date_bin needs a positive interval without months or years; use date_trunc for those'),
    ((epoch_us(source) - epoch_us(origin)) % epoch_us(stride) + epoch_us(stride)) % epoch_us(stride)));
-- Adding an interval turns a date into a timestamp, so that the origin keeps its time of day.
CREATE MACRO date_bin(stride, source, origin) AS
    pg_bin_start(stride::INTERVAL, source, cast_to_type(origin, source + INTERVAL 0 SECOND));

-- DuckDB divides decimals as doubles. Subtracting the remainder first keeps a value on a boundary in its bucket.
CREATE MACRO width_bucket(value, low, high, buckets) AS CASE
    WHEN value IS NULL OR buckets IS NULL THEN NULL
    WHEN buckets <= 0 OR low = high THEN error('width_bucket needs a positive count and two different bounds')
    WHEN (value - low) / (high - low) < 0 THEN 0
    WHEN (value - low) / (high - low) >= 1 THEN buckets + 1
    WHEN typeof(value + low + high) IN ('FLOAT', 'DOUBLE') THEN floor((value - low) / (high - low) * buckets) + 1
    ELSE round(((value - low) * buckets::BIGINT - (value - low) * buckets::BIGINT % (high - low)) / (high - low)) + 1
    END::INTEGER;

CREATE MACRO make_interval(years := 0, months := 0, weeks := 0, days := 0, hours := 0, mins := 0, secs := 0) AS
    to_years(years::INT) + to_months(months::INT) + to_weeks(weeks::INT) + to_days(days::INT) + to_hours(hours::INT)
    + to_minutes(mins::INT) + to_seconds(secs);

-- Each statement runs in a transaction of its own.
CREATE MACRO statement_timestamp() AS now();

-- strptime needs a constant pattern, so the pattern is checked beside the value. Without a year, strptime would assume
-- 1900, and PostgreSQL 1 BC.
CREATE MACRO pg_strptime(value, pattern) AS strptime(
    if(pattern !~* '^(YYYY|MM|DD|HH24|MI|SS|US|"T"|[ ./:-])*$' OR pattern !~* 'YYYY' OR pattern ~* 'SSSS',
        error('to_timestamp and to_date need YYYY, and support MM, DD, HH24, MI, SS and US; use strptime'), value),
    upper(pattern).replace('YYYY', '%Y').replace('MM', '%m').replace('DD', '%d').replace('HH24', '%H')
        .replace('MI', '%M').replace('US', '%f').replace('SS', '%S').replace('"', ''));
CREATE MACRO to_timestamp
    (seconds) AS system.main.to_timestamp(seconds),
    (value, pattern) AS pg_strptime(value, pattern)::TIMESTAMPTZ;
CREATE MACRO to_date(value, pattern) AS pg_strptime(value, pattern)::DATE;
